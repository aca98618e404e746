ARG PROGRAMS
FROM $PROGRAMS
RUN echo mysql:x:999:999::/var/lib/mysql:/bin/sh >>/etc/passwd && echo mysql:x:999: >>/etc/group
COPY entrypoint.sh /usr/local/bin/
VOLUME /var/lib/mysql
EXPOSE 3306
ENTRYPOINT ["entrypoint.sh"]
