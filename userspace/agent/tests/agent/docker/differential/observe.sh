# Prints what a task sees of itself, as lines of "KIND: VALUE". It runs in busybox's shell.
as() { sed "s/^/$1: /"; }

find / -xdev \( -path /proc -o -path /sys -o -path /dev \) -prune -o -print 2> /dev/null |
    while read -r path; do
        case $path in
        # These belong to the runtime, and their contents depend on the network.
        /etc/hosts | /etc/hostname | /etc/resolv.conf) stat -c '%n %a %u:%g' "$path" ;;
        *) if [ -f "$path" ] && [ ! -L "$path" ] && [ -s "$path" ]; then
            stat -c '%N %a %u:%g, %s bytes, %h links, modified %Y' "$path"
        else
            stat -c '%N %F %a %u:%g' "$path"
        fi ;;
        esac
    done | as file
[ -x /capable/grep ] && /capable/grep -E '^(Uid|CapEff)' /proc/self/status 2>&1 | as attribute
grep -E '^(Uid|Gid|Groups|Umask)' /proc/self/status | as identity
echo "$$ in $(pwd) on $(hostname)" | as process
cat /proc/self/oom_score_adj | as process
ls /proc/self/fd | as descriptor
env | grep -v '^SHOAL_' | as environment
grep -E '^(Cap|NoNewPrivs|Seccomp:)' /proc/self/status | as capability
tr -s ' ' < /proc/self/limits | as limit
# The C libraries keep the signals from 32 on for themselves.
grep -E '^Sig(Blk|Ign)' /proc/self/status |
    while read -r name mask; do echo "$name $((0x$mask & 0x7fffffff))"; done | as signal
for path in /dev/* /dev/pts/*; do stat -c '%N %F %a %u:%g %t:%T' "$path"; done | as device
cd /proc/sys/net/ipv4 && grep '' ip_unprivileged_port_start ping_group_range | as sysctl
# A mount hides earlier ones at the same path.
awk '{ last[$2] = $0 } END { for (path in last) print last[path] }' /proc/mounts |
while read -r _ path kind options _; do
    options=$(echo "$options" | tr , '\n' | grep -xE 'ro|nosuid|noexec|size=.*' | xargs)
    case $kind:$path in
    tmpfs:/proc/* | tmpfs:/sys/firmware | tmpfs:/sys/devices/*) echo "$path is masked" ;;
    *) echo "$path $options" ;;
    esac
done | as mount
