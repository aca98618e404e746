ARG PROGRAMS
FROM $PROGRAMS
RUN echo www-data:x:33:33::/var/www:/bin/sh >>/etc/passwd && echo www-data:x:33: >>/etc/group
# Debian's settings would look for others in /etc.
RUN rm /usr/share/wordpress/wp-config.php
COPY apache2.conf php.ini /etc/apache2/
COPY entrypoint.sh /usr/local/bin/
WORKDIR /var/www/html
VOLUME /var/www/html
# After this signal, Apache finishes its requests.
STOPSIGNAL SIGWINCH
EXPOSE 80
ENTRYPOINT ["entrypoint.sh"]
CMD ["apache2", "-D", "FOREGROUND"]
