FROM kybern/busybox:1 AS plain
COPY probe.sh /probe
RUN chmod 755 /probe && mkdir -p /www /seeded /etc && echo yes >/www/index.html && echo seed >/seeded/file \
    && echo app:x:1234:1235::/seeded:/bin/sh >>/etc/passwd && echo app:x:1235: >>/etc/group \
    && echo extra:x:1236:app >>/etc/group && echo spare:x:1237: >>/etc/group && chown -R 1234:1235 /seeded
RUN mkdir /www/cgi-bin && chmod 755 /www/cgi-bin \
    && printf '#!/bin/sh\necho\nip -o -4 address | grep -vw lo | tr -s " /" " " | cut -d" " -f4\n' >/www/cgi-bin/addresses && chmod 755 /www/cgi-bin/addresses
ENV V_IMAGE=image
ENTRYPOINT ["/probe"]
CMD ["default"]

FROM plain AS declaring
RUN cp -a /seeded /declared
VOLUME /declared
EXPOSE 7000
USER app
WORKDIR /www
STOPSIGNAL SIGHUP
HEALTHCHECK --interval=20s --retries=30 CMD wget -qO- http://127.0.0.1:$PORT/
