# Runs script.sh of its own folder as root, between two marks, and removes the folder (shell.py).
# The variables MARK, MODE and PATIENCE come from the file `options`.
folder=$(dirname "$0")
trap 'cd /; rm -rf -- "$folder"' EXIT
# Work that has begun goes on when the connection breaks.
trap '' HUP
# Two writes to a closed connection would kill bash before it has removed the folder.
trap exit PIPE
cd "$folder" && . ./options || exit
umask 022
export PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:$PATH LC_ALL=C.UTF-8
export TMPDIR=${folder%/*}
# For apt and pip; sudo drops these.
while read -r proxy; do export "${proxy//[\"\']/}"; done < <(grep -sEio '^(export )?(https?|no)_proxy=\S*' /etc/environment |
  sed 's/^export //')
exec </dev/null
printf '\n%s\n' "$MARK"

finish() { printf '\n%s %s\n' "$MARK" "$1"; exit; }

if [ "$PATIENCE" != 0 ]; then
  # The lock is on root's home folder: every machine has it, no other user can hold it, and no file is left behind.
  exec 9</root
  if ! flock --wait 2 9; then
    echo "==> waiting for another run of kybern on this machine"
    flock --wait "$PATIENCE" 9 || finish 75
  fi
fi
if [ "$MODE" = change ]; then
  # When nobody reads any more, tee goes on writing to the journal.
  bash -e script.sh 2>&1 9<&- | tee -p >(systemd-cat --identifier=kybern-cluster || cat >/dev/null) 9<&-
  finish "${PIPESTATUS[0]}"
fi
bash -e script.sh 2>errors 9<&- && finish 0
code=$?
cat errors
finish "$code"
