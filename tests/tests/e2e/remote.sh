# The real ssh, without the keys and settings of this machine's user.
mkdir bin
cat >bin/ssh <<END
#!/bin/sh
exec $(command -v ssh) -qF none -i key -oIdentityAgent=none -oBatchMode=yes \
    -oUserKnownHostsFile=known_hosts -oStrictHostKeyChecking=accept-new "\$@"
END
chmod +x bin/ssh
PATH=$PWD/bin:$PATH
soon prints Leader shoal node ls
fails "the SSH login failed" shoal -H ssh://nobody@10.88.0.1:2222 node ls
fails "cannot connect to /missing" shoal -H ssh://ops@10.88.0.1:2222/missing node ls
fails "run it on a manager" shoal bench

mkdir -p "$DOCKER_CONFIG"
config=$DOCKER_CONFIG/config.json
echo '{"psFormat": "kept", "auths": null}' >"$config"
fails "incorrect username or password" shoal login -u "$NAME" -p wrong "$REGISTRY"
fails "" grep "$REGISTRY" "$config"
fails "domain name" shoal login -u "$NAME" -p "$PASSWORD" typo
printf '%s\r\n' "$PASSWORD" | shoal login -u "$NAME" --password-stdin "http://$REGISTRY/v2/"
prints 600 stat -c %a "$config"

echo hidden >password
cat >stack.yml <<END
services:
  app:
    image: $REGISTRY/app:1
    command: sleep 1d
    init: true
    secrets: [password]
    deploy: {mode: global, update_config: {monitor: 1s}}
secrets: {password: {file: password}}
END
shoal stack deploy --with-registry-auth -c stack.yml shop
for task in $(shoal service ps -q shop_app); do
    test "$(echo typed | shoal task exec -i "$task" cat - /run/secrets/password | xargs)" = "typed hidden"
done
shoal service create -d --name idle --replicas 0 --secret shop_password rootfs:/ true
shoal service scale -d idle=1
shoal service rm idle

shoal events --since 1h --until 0s --format '{{.Type}} {{.Action}} {{index .Actor.Attributes "user"}}' >events
for change in service\ {create,update,remove} {network,secret}\ create; do
    grep -x "$change .\+@n2" events
done
fails "" grep "^task .*@" events

prints Removed shoal logout "$REGISTRY"
fails "" grep "$REGISTRY" "$config"
grep kept "$config"
