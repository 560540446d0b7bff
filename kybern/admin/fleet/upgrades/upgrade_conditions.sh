# upgrade_notes.py runs this script on each machine before `kybern cluster upgrade`, to select the upgrade notes that
# apply. It prints `notes BASE64` with the installed version's notes, `holds NAME` for each condition of a note that
# the machine meets, and `saved VERSION` if an upgrade has not finished. It changes nothing.
holds() { name=$1; shift; if "$@" >/dev/null 2>&1; then echo "holds $name"; fi; }
kernel_from() { printf '%s\n' "$1" "$(uname -r)" | sort --version-sort --check=quiet; }

prefix=$(dirname "$(dirname "$(readlink -f "$(command -v kybern || echo /opt/kybern/bin/kybern)")")")
# Until an upgrade has finished, the machine counts as having the version that was saved for a rollback.
if [ -d "$prefix.previous/settings" ]; then
  prefix=$prefix.previous
  for info in "$prefix"/lib/*/site-packages/kybern-*.dist-info; do
    echo "saved $(sed -n 's/^Version: //p' "$info/METADATA")$(sed 's/^/+/' "$info/../kybern/BUILD")"
  done 2>/dev/null
fi
notes=$prefix/share/kybern/upgrade-notes.yaml
[ ! -f "$notes" ] || echo "notes $(base64 -w 0 "$notes")"

has_swap() { [ -e /sys/fs/cgroup/cgroup.controllers ] && [ "$(wc -l </proc/swaps)" -gt 1 ]; }
has_old_kernel() { ! kernel_from 5.10; }
lacks_dmsetup() { ! command -v dmsetup; }
has_firewall() {
  grep -x ENABLED=yes /etc/ufw/ufw.conf || systemctl is-active firewalld nftables netfilter-persistent
}
has_swarm_with_live_restore() {
  settings=$(tr -d '\n' </etc/docker/daemon.json)
  root=$(sed -n 's/.*"data-root"\s*:\s*"\([^"]*\)".*/\1/p' <<<"$settings")
  grep -E '"live-restore"\s*:\s*true' <<<"$settings" && [ -e "${root:-/var/lib/docker}/swarm/state.json" ]
}
has_container_stacked_with_crun() { grep -qsF '//&crun' /proc/[0-9]*/attr/current; }
holds swap has_swap
holds linux-6.12 kernel_from 6.12
holds before-linux-5.10 has_old_kernel
holds no-dmsetup lacks_dmsetup
holds proxy grep -Ei "^(export )?https?_proxy=[\"']?\w" /etc/environment
holds firewall has_firewall
holds swarm-live-restore has_swarm_with_live_restore
holds stacked-crun has_container_stacked_with_crun

# Legacy (0.6.0): network_conditions.py compares these with the published ports.
listeners() { ss -Hlntu | awk '{ port = $5; sub(/.*:/, "", port); sub(/(%.*)?:[0-9]+$/, "", $5); print $1 "/" port "/" $5 }'; }
served_on_all_addresses() {
  iptables-save -t nat | sed -n 's/^-A KYB-NP-.*-p \([a-z]*\) .*--dport \([0-9]*\) .*/\1\/\2/p'
  nft list map ip kybern node-ports | grep -oE '(tcp|udp|sctp) \. [0-9]+' | sed 's| \. |/|'
}
# The ports and ranges of the input rules, except of those that accept everybody.
restricted_ports() {
  {
    iptables-save -t filter | grep -viE '^-A (KYB-|DOCKER|ufw-(before|after)|\S*(output|forward))' | sed 's/--dports\? /dport /'
    nft list ruleset | awk '/^table/ { own = $3 ~ /^kybern/ || ($2 != "inet" && $3 ~ /^(filter|nat)$/) } !own'
  } | awk '!/ (-j ACCEPT|accept)/ || / (-s|-i|saddr|iif|iifname) /' |
    grep -oE 'dport (\{[^}]*\}|[0-9,:-]+)' | grep -oE '[0-9]+([:-][0-9]+)?' | tr : -
}
{
  listeners | sed 's|^|holds listens/|'
  served_on_all_addresses | sed 's|^|holds serves/|'
  restricted_ports | sed 's|^|holds restricts/|'
} 2>/dev/null | sort -u
