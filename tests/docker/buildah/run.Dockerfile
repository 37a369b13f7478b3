ARG FLAVOR=default
FROM base AS first
RUN mkdir -p /out/gone /out/replaced/old /real && echo one > /out/file && ln /out/file /out/hard \
    # A comment between continued lines.
    && ln -s /real /link && busybox chown 3:4 /out/file && chmod 2750 /out/file && busybox mkfifo /out/pipe

FROM first AS second
RUN rm -r /out/gone /out/replaced /bin/vi && mkdir /out/replaced && echo two >> /etc/group

FROM base AS unused
RUN false

FROM second
ARG FLAVOR
ARG LOCAL=local
ENV SET="a b"
COPY --from=first /out/file /copied
COPY --from=base /etc/passwd /link/
WORKDIR /tmp/w
RUN --mount=type=bind,from=first,source=/out,target=/bound --mount=type=tmpfs,target=/memory \
    --mount=type=cache,target=/cache --mount=type=bind,source=src,target=/context \
    echo "$FLAVOR $LOCAL $SET $PWD $(umask) $(cat /bound/file /context/a/main.c)" > seen \
    && touch /memory/lost /cache/lost && chmod 777 .
USER nobody
RUN ["/bin/sh", "-c", "id -u > mine && id -g >> mine"]
