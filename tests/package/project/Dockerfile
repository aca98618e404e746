ARG BASE
FROM $BASE
# Only the cloud's name server knows this name. The machines ask it through the stub of systemd-resolved.
RUN wget -q -O /www/index.html http://mirror.cloud.test:8000/greeting && mkdir /guarded && cp /bin/busybox /guarded/cat
