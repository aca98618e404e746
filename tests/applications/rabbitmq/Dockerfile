ARG PROGRAMS
FROM $PROGRAMS
RUN echo rabbitmq:x:999:999::/var/lib/rabbitmq:/bin/sh >>/etc/passwd && echo rabbitmq:x:999: >>/etc/group
ENV PATH=/usr/lib/rabbitmq/bin:$PATH LANG=C.UTF-8 RABBITMQ_LOGS=-
COPY entrypoint.sh /usr/local/bin/
VOLUME /var/lib/rabbitmq
EXPOSE 5672
ENTRYPOINT ["entrypoint.sh"]
CMD ["rabbitmq-server"]
