#!/bin/sh
# Create the certificates on the first run, and give each peer its own key and the current token hashes.
set -eu
cd /etc/quorate/secrets

[ -e ca.pem ] || quorate certs create /etc/quorate/cluster.yaml
[ -e tokens.yaml ] || install -m 600 /dev/null tokens.yaml

for directory in /mnt/*; do
    peer=${directory##*/}
    for file in ca.pem "$peer.pem" "$peer.key" tokens.yaml; do
        # A running peer must never see a missing or partial file.
        install -g 10001 -m 640 "$file" "$directory/$file.new"
        mv "$directory/$file.new" "$directory/$file"
    done
done
