FROM oraclelinux:8-slim
RUN set -eux; \
  groupadd --system --gid 999 mysql; \
  useradd --system --uid 999 --gid 999 --home-dir /var/lib/mysql --no-create-home mysql
RUN set -eu; \
	{ \
		echo '[mysql8.0-server-minimal]'; \
		echo 'enabled=1'; \
	} | tee /etc/yum.repos.d/mysql-community-minimal.repo
VOLUME /var/lib/mysql
COPY docker-entrypoint.sh /usr/local/bin/
RUN ln -s usr/local/bin/docker-entrypoint.sh /entrypoint.sh # backwards compat
ENTRYPOINT ["docker-entrypoint.sh"]
EXPOSE 3306 33060
CMD ["mysqld"]
