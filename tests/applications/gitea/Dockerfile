ARG PROGRAMS
FROM $PROGRAMS
RUN echo git:x:1000:1000::/data/git:/bin/sh >>/etc/passwd && echo git:x:1000: >>/etc/group
ENV USER=git GITEA_WORK_DIR=/data GITEA_CUSTOM=/data/custom
COPY entrypoint.sh /usr/local/bin/
VOLUME /data
EXPOSE 3000
ENTRYPOINT ["entrypoint.sh"]
CMD ["gitea", "web"]
