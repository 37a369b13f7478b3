#!/bin/bash
# follow.sh LINES COMMAND...: runs a command that does not end by itself, such as a watch, and prints its output.
# The command is stopped a second after its LINES-th line, so that lines that should not come are seen too. Exits with
# 124 if it was still running then, and with its own code if it had ended.
# If THEN is set, it is run as a shell line after the first line of output, when a watch can miss no change.
set -u
out=$(mktemp -p .)
"${@:2}" >"$out" &
pid=$!

wait_for_lines() {
  for _ in $(seq 600); do
    [ "$(wc -l <"$out")" -lt "$1" ] && kill -0 "$pid" 2>/dev/null || return 0
    sleep 0.1
  done
  echo "follow.sh: fewer than $1 lines after 60 s" >&2
  kill "$pid"
  exit 1
}

if [ -n "${THEN:-}" ]; then
  wait_for_lines 1
  bash -ec "$THEN" >/dev/null
fi
wait_for_lines "$1"
sleep 1
if kill "$pid" 2>/dev/null; then code=124; else wait "$pid"; code=$?; fi
cat "$out"
rm "$out"
exit "$code"
