#!/bin/bash
# Looks up the Service `web` twice a second until /run/stop-lookups exists, and prints a line for each lookup.
# Unlike a resolver, it never repeats a query. It uses only builtins, because processes are expensive under emulation.
LC_ALL=C
until [ -e /run/stop-lookups ]; do
  exec 3<>/dev/udp/10.96.0.10/53
  printf 'id\1\0\0\1\0\0\0\0\0\0\3web\7default\3svc\7cluster\5local\0\0\1\0\1' >&3
  # The fourth byte has the flag RA and the response code.
  if read -r -t 60 -N 4 -u 3 header && [ "${header:3}" = $'\x80' ]; then
    echo ok
  else
    printf '%(%T)T no answer: %q\n' -1 "$header"
  fi
  # A pause: nothing more arrives.
  read -r -t 0.5 -u 3
done
