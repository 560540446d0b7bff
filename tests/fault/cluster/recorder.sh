# What every pod of the fault test runs. Each start of a container writes a file of its own into the witness folder;
# history.py reads them. Times are the machine's uptime, which is the same on all hosts.
read -r now _ </proc/uptime
run=$POD_UID-$now
record() { read -r now _ </proc/uptime; echo "$now $*" >>"/dev/shm/$run.log"; }

case $ROLE in
  job) identity=$JOB/${JOB_COMPLETION_INDEX:-0} ;;
  recreate) identity=recreate ;;
  *) identity=$POD ;;
esac
record start "$ROLE" "$identity" "$POD_UID"

# Like a database, it takes a while to shut down. Its successor must wait for that.
trap 'record term; sleep 1; record beat; exit 1' TERM
step=0
while [ "$ROLE" != job ] || [ $step -lt "$STEPS" ]; do
  step=$((step + 1))
  if [ "$ROLE" = database ] && echo "$run-$step" >>/data/rows && sync /data/rows; then
    record ack "$run-$step"
  else
    record beat
  fi
  sleep 0.5
done
record done
