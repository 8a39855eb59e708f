#!/bin/sh
# Installs the package at /tmp/shoal.deb on a Debian machine, and starts the daemon.
set -eu

if [ ! -e /tmp/shoal.deb ]; then
    echo "no package: build one with 'vagrant up --provision client', then run 'vagrant provision'" >&2
    exit 1
fi
export DEBIAN_FRONTEND=noninteractive
apt-get -qq update
apt-get -qq install -y /tmp/shoal.deb
systemctl enable --now shoal
