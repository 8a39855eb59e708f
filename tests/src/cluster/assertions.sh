# prints TEXT COMMAND...: the command succeeds, with the text in its output.
prints() { local output; output=$("${@:2}" 2>&1) && [[ $output == *"$1"* ]]; }
# fails TEXT COMMAND...: the command fails, with the text in its output.
fails() { local output; ! output=$("${@:2}" 2>&1) && [[ $output == *"$1"* ]]; }
# soon COMMAND...: the command succeeds within 30 s.
soon() { local deadline=$((SECONDS + 30)); until "$@"; do ((SECONDS < deadline)) || return; sleep 0.5; done; }
