# escape=`
FROM debian:12
RUN echo one `
    && echo C:\dir\
COPY testfile.txt c:\
WORKDIR /a
