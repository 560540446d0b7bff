#!/bin/sh
# The program of every service. It prints what it sees as lines of `fact NAME=VALUE`, and then serves or exits.
# `probe reach HOST:PORT...` prints which of those answer. `probe check` fails between `probe sicken` and `probe recover`.
exec 2>/dev/null
fact() { name=$1; shift; echo "fact $name=$*"; }

case $1 in
check) [ ! -e /dev/shm/failures ] || { echo >>/dev/shm/failures; false; }; exit ;;
recover) exec rm /dev/shm/failures ;;
sicken)
    umask 0
    : >/dev/shm/failures
    # By the second failure, the first has had its effects.
    exec timeout 30 sh -c 'until [ "$(wc -l </dev/shm/failures)" -ge 2 ]; do sleep 1; done' ;;
esac

if [ "$1" = reach ]; then
    shift
    for peer; do
        fact "reaches.${peer%:*}" $(timeout 3 wget -qO- "http://$peer/") &
    done
    fact resolver $(timeout 3 nslookup -type=a "$NAME." 127.0.0.11 | grep -m1 -o '^Name')
    # Whether the first service's name has an address that is not the service's own.
    if own=$(timeout 3 wget -qO- "http://$1/cgi-bin/addresses") && [ -n "$own" ]; then
        # A lookup that gets no answer in time says nothing about the address.
        if answer=$(timeout 3 nslookup -type=a "${1%:*}." 127.0.0.11); then
            echo "$answer" | grep -qwF "$own" || fact two-addresses yes
        fi
    fi
    fact hook $(cat /dev/shm/hook)
    wait
    exit
fi

trap 'exit 3' USR1
trap 'exit 10' TERM
trap 'exit 11' HUP
fact arguments "$#" "$@"
fact user $(id -u) $(id -g)
fact groups $(id -G | xargs -n1 | sort -nu)
fact folder "$PWD"
fact home "$HOME"
fact umask $(umask)
fact first-process $([ $$ = 1 ] && echo yes)
fact init $(grep -x 'docker-init\|pause' /proc/1/comm)
fact log-of-process-1 $([ /proc/1/fd/1 -ef /proc/$$/fd/1 ] && echo yes)
fact dockerenv $(stat -c '%F %a' /.dockerenv)
fact alone-in-subnet $(ip -o -4 address show eth0 | grep -o /32)
fact own-name $(ip -o -4 address | grep -qF " $(hostname -i | awk '{ print $1 }')/" && echo yes)
fact terminal $([ -t 1 ] && echo yes)
fact hostname $(hostname | grep '^named')
fact domainname $(grep -v none /proc/sys/kernel/domainname)
fact variables $(env | grep '^V_' | sort)
fact capabilities $(grep -E '^Cap(Eff|Bnd)' /proc/$$/status)
fact no-new-privileges $(grep ^NoNewPrivs /proc/$$/status)
fact seccomp $(grep ^Seccomp: /proc/$$/status)
fact open-files $(ulimit -Sn) $(ulimit -Hn)
fact core-size $(ulimit -Sc) $(ulimit -Hc)
fact oom-score $(cat /proc/$$/oom_score_adj)
fact processors $(grep Cpus_allowed_list /proc/$$/status)
fact root $(awk '$2 == "/" { print substr($4, 1, 2) }' /proc/mounts)
fact shm-size $(df -k /dev/shm | awk 'NR == 2 { print $2 }')
fact device $(stat -c '%F %t:%T' /dev/given)
fact extra-host $(awk '/extra.test/ { print $1 }' /etc/hosts)
fact dns $(grep -oE 'search\.test|attempts:1' /etc/resolv.conf)
fact mac $(grep -h '^02:00:00:00' /sys/class/net/*/address)
for name in ip_unprivileged_port_start ping_group_range tcp_keepalive_time; do
    fact "sysctl.$name" $(cat "/proc/sys/net/ipv4/$name")
done
cd /sys/fs/cgroup
fact memory-limit $(cat memory.max memory/memory.limit_in_bytes)
fact cpu-limit $(cat cpu.max cpu/cpu.cfs_quota_us cpu/cpu.cfs_period_us | xargs | awk '$1 + 0 > 0 { print $1 / $2 }')
fact pids-limit $(cat pids.max pids/pids.max | awk '$1 + 0 > 0 && $1 < 1000')
cd /
for file in given etc/given run/secrets/given; do
    [ -e $file ] || continue
    fact "$file.content" $(cat $file)
    fact "$file.writable" $(: >>$file && echo yes)
    fact "$file.mode" $(stat -Lc '%a %u:%g' $file)
done
for folder in data seeded declared scratch tree; do
    [ -e $folder ] || continue
    fact "$folder.mode" $(stat -c '%a %u:%g' $folder)
    fact "$folder.files" $(find -L $folder -type f ! -name 'runs-*' ! -path '*/..*' | sort)
    # Replicas would race for the file.
    [ -n "$REPLICATED" ] || fact "$folder.runs" $(echo "$REVISION" >>"$folder/runs-$NAME"; cat "$folder/runs-$NAME")
done
fact tree.keys $(find tree -name 'key.*' | sort | xargs -r stat -c '%a %u:%g')
fact scratch.options $(grep ' /scratch ' /proc/mounts | tail -1 | grep -oE 'noexec|nosuid|nodev|size=[0-9]{1,5}k')
fact complete yes

[ -z "$EXIT" ] || { sleep 1; exit "$EXIT"; }
(sleep "${DELAY:-0}"; exec httpd -f -p "$PORT" -h /www) &
wait
