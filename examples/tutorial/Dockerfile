# A guest book: busybox's web server, and a script that calls psql.
FROM postgres:17
COPY --from=busybox:musl /bin/busybox /usr/local/bin/busybox
COPY www /www
ARG VERSION=1
ENV VERSION=$VERSION
USER 65534
# The first process of a container has no default action for signals, so it is a shell that handles them.
CMD ["sh", "-c", "trap 'exit 0' TERM; busybox httpd -f -p 8080 -h /www & wait"]
