. "$(dirname "$0")/lib.sh"

# A job writes the cluster file anew for each run, which corrects a setting that somebody has changed by hand.
for by_hand in 600 900; do
  kybern config set event_ttl=$by_hand
  cat >generated.yaml <<END
hosts:
  m1: {ssh: root@192.168.1.11, role: master}
  n1: {ssh: root@192.168.1.101, role: node}
settings: {event_ttl: 7200}
END
  kybern cluster up --file generated.yaml --kubeconfig job.kubeconfig
  expect 7200 setting event_ttl
done
expect node/n1 kubectl --kubeconfig job.kubeconfig get nodes --output name

# A pod runs a pushed image, and sees the files of the second import.
ssh 192.168.1.101 docker save kybern/busybox:1 >image.tar
kybern image push --archive image.tar --as $NS:1
mkdir -p uploads
echo first >uploads/file
kybern volume import uploads ./uploads -n $NS
echo second >uploads/file
kybern volume import uploads ./uploads -n $NS --overwrite
expect second read_claim uploads $NS:1 file
kybern image remove $NS:1
kybern image list >images
expect '' sed -n /$NS/p images
