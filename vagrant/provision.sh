#!/usr/bin/env bash
# Installs Kybern on a virtual machine, or upgrades it. Vagrant runs this as root, then joins the machine to the cluster.
#
#   provision.sh NAME master|node SOURCE
set -euo pipefail
cd /usr/local/src/kybern
name=$1 role=$2 source=$3

if [ -e /etc/kybern/cluster.yaml ]; then
  exec kybern upgrade --here "$source"
fi

# Vagrant's own way takes a dozen commands and restarts the network.
echo "127.0.1.1 $name" >>/etc/hosts
echo "$name" >/etc/hostname
hostname "$name"

if [ "$role" = node ]; then
  deploy/install.sh --node "$source"
  # The images of examples/hello.yaml, which no registry has.
  /opt/kybern/bin/python -P -m kybern.host.example_images
else
  deploy/install.sh "$source"
  command -v kubectl >/dev/null || /opt/kybern/bin/python -P -m kybern.host.kubectl /usr/local/bin
fi
