# upgrade_notes.py runs this script on each machine before `kybern cluster upgrade`, to select the upgrade notes that
# apply. It prints `notes BASE64` with the installed version's notes, `holds NAME` for each fact about the
# machine's ports, and `saved VERSION` if an upgrade has not finished. It changes nothing.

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
