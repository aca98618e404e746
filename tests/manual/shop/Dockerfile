# Stands for the programs of a shop. Version 3 crashes.
FROM database:1
ARG VERSION
ENV VERSION=$VERSION
CMD ["sh", "-c", "[ $VERSION != 3 ] || { echo PAYMENT_URL is not set; exit 1; }; trap exit TERM; sleep 1d & wait"]
