#!/bin/sh
# Runs what the host sends, and says how it ended. Both ways a line with a length comes first.
exec 3<>/dev/virtio-ports/host
while :; do
    # Without the host there is an end, and then more.
    if ! read -r length <&3; then
        sleep 0.5
        continue
    fi
    head -c "$length" <&3 >/run/told
    # Ended a little before the host gives up, so that it hears what was said until then.
    timeout 460 sh /run/told >/run/said 2>&1 </dev/null
    printf '%s %s\n' "$?" "$(wc -c </run/said)" >&3
    cat /run/said >&3
done
