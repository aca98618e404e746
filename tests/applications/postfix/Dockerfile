ARG PROGRAMS
FROM $PROGRAMS
RUN printf '%s\n' postfix:x:101:101::/:/bin/false mail:x:500:500::/:/bin/false nobody:x:65534:65534::/:/bin/false >>/etc/passwd \
    && printf '%s\n' postfix:x:101: postdrop:x:102: mail:x:500: nogroup:x:65534: >>/etc/group \
    && chgrp postdrop /usr/sbin/postdrop /usr/sbin/postqueue && chmod g+s /usr/sbin/postdrop /usr/sbin/postqueue
COPY main.cf master.cf /etc/postfix/
COPY entrypoint.sh /usr/local/bin/
VOLUME /state
EXPOSE 25
ENTRYPOINT ["entrypoint.sh"]
CMD ["postfix", "start-fg"]
