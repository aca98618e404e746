// Since Linux 6.16, only Unix sockets have the options SO_PASSCRED and SO_PASSSEC. CRIU before 4.2 asks each socket for them, and
// fails. The tests preload this library, which answers that they are off.

#include <errno.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

int getsockopt(int socket, int level, int name, void *value, socklen_t *length) {
    long result = syscall(SYS_getsockopt, socket, level, name, value, length);
    if (result < 0 && errno == EOPNOTSUPP && level == SOL_SOCKET && (name == SO_PASSCRED || name == SO_PASSSEC)) {
        *(int *)value = 0;
        return 0;
    }
    return result;
}
