# Holds the lock on the file $LOCK for as long as somebody reads the output (lock.py). It waits $WAIT seconds for it.
umask 077
# A holder deletes the file when it ends, so this repeats until the locked file is the one that has the name.
until [ /dev/fd/8 -ef "$LOCK" ]; do
  exec 8>>"$LOCK"
  flock --wait "$WAIT" 8 || { echo "taken $(cat "$LOCK")"; exit; }
done
trap 'rm -f "$LOCK"' EXIT
trap '' PIPE
cat holder >"$LOCK"
echo locked
# If the user's computer has vanished, these lines make the connection time out.
while echo; do sleep 0.5; done
