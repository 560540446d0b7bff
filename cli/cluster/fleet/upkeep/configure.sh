# Changes a machine's configuration for `kybern cluster up`. config_files.py sends this script with the folders `new`
# and `old`, and defines the function `apply`, which puts the change into effect, as by restarting daemons.
# The script puts the files of `new` into /etc/kybern, and runs `apply`. If that fails, it puts those of `old` back.
put() {
  for file in "$1"/*; do
    [ -e "$file" ] || continue
    target=$(realpath "/etc/kybern/${file#*/}")
    cp "$file" "$target.new"
    [ ! -e "$target" ] || chmod --reference="$target" "$target.new"
    sync "$target.new"
    mv "$target.new" "$target"
  done
}
# A master may have rewritten cluster.yaml since it was read. Exit code 75 makes the command gather its facts again.
for file in old/*; do [ ! -e "$file" ] || cmp -s "$file" "/etc/kybern/${file#*/}" || exit 75; done
began=$(date +%s)
put new
apply >said 2>&1 && exit
grep -v -e '^Job for' -e '^See "' said || true
journalctl --quiet --identifier=kybern-master --identifier=kybern-node --since="@$began" --output=cat |
  grep -E '^kybern-(master|node):' | tail -n 3
put old
for file in new/*; do [ -e "old/${file#*/}" ] || rm "/etc/kybern/${file#*/}"; done
apply >/dev/null && echo "The machine has its previous configuration again."
exit 1
