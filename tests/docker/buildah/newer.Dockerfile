FROM base
ARG FILE=dir/name.tar.gz
ENV STEM=${FILE%%.*} BASE=${FILE##*/} DASHED=${FILE//./-}
COPY <<EXPANDED <<-'LITERAL' /documents/
"$STEM"
EXPANDED
	$STEM
	LITERAL
RUN <<EOF
echo one > /script
echo two >> /script
EOF
RUN <<EOF
#!/bin/awk -f
BEGIN { print "by awk" > "/interpreted" }
EOF
RUN <<A cat > /a && <<B cat > /b
$BASE
A
b
B
COPY --parents src/./*/main.c /parents/
COPY --exclude=**/*.md --link src /excluded
COPY --chmod=u=rwX,go=rX other.txt /symbolic
ADD --unpack=false packed.tgz /
COPY arr[[]0] /escaped
