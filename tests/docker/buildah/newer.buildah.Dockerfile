# What newer.Dockerfile means in Docker. buildah 1.28 has none of its features.
FROM base
ENV STEM=dir/name BASE=name.tar.gz DASHED=dir/name-tar-gz
RUN mkdir /documents && echo '"dir/name"' > /documents/EXPANDED && echo '$STEM' > /documents/LITERAL \
    && printf 'one\ntwo\n' > /script && echo by awk > /interpreted && echo name.tar.gz > /a && echo b > /b \
    && echo 'arr[0]' > /escaped
COPY src/a/main.c /parents/a/
COPY src/b/main.c /parents/b/
COPY src/a/main.c /excluded/a/
COPY src/b/main.c /excluded/b/
COPY --chmod=644 other.txt /symbolic
COPY packed.tgz /
