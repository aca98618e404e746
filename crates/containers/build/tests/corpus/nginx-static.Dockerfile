FROM nginx:1.25-alpine
COPY --link nginx.conf /etc/nginx/conf.d/default.conf
COPY --link --exclude=*.map --exclude=**/*.test.js dist/ /usr/share/nginx/html/
COPY <<EOF /usr/share/nginx/html/version.json
{"version": "${VERSION:-dev}"}
EOF
