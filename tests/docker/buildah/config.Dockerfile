FROM base AS parent
ONBUILD ENV TRIGGERED=yes
CMD ["from", "parent"]

from parent
MAINTAINER Example <example@example.com>
ARG NAME=world
ENV A=1 B="two words" C=$NAME
ENV A=2 OLD=$A DEFAULT=${NONE:-fallback} ALTERNATIVE=${A:+set} ESCAPED=\$A
ENV LEGACY the rest of the line
LABEL "quoted key"="$B" plain=1
EXPOSE 80 53/udp 8000-8002
VOLUME ["/data", "/logs"]
WORKDIR /srv/$NAME
USER 5:6
STOPSIGNAL SIGQUIT
HEALTHCHECK --interval=5s --timeout=2s --start-period=1m --retries=4 CMD test -f /ready
SHELL ["/bin/sh", "-ec"]
ENTRYPOINT ["/bin/echo", "$A"]
CMD shell form
ONBUILD ENV LATER=$A
