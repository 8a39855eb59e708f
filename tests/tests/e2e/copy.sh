create() { shoal service create -q --update-monitor 0s --no-resolve-image --name "$@" "$IMAGE" sleep 1d; }
create app --mount target=/data
create locked --read-only
app=$(docker ps -qf name=app)

long="tree/é $(printf %0150d 0)"
mkdir -p "$long" tree/empty outside
head -c 9000000 /dev/urandom >"$long/data"
ln -s "${long#tree/}/data" tree/link
chmod 750 "$long/data"
docker cp tree "$app:/data/renamed"
docker cp "$app:/data/renamed" whole
docker cp app.1:data/renamed/. content
docker cp -L "$app:/data/renamed/link" followed
diff -r --no-dereference tree whole
diff -r --no-dereference tree content
cmp followed tree/link
prints 750 stat -c %a followed
tar -cz tree | docker cp - "$app:/"
docker cp "$app:/" - | tar -t | grep tree/link

# A symlink resolves in the task, never on the host.
echo private >outside/file
docker exec "$app" /bin/busybox ln -s "$PWD/outside" /out
fails /out/file docker cp "$app:/out/file" leaked
fails "" docker cp followed "$app:/out/written"
test ! -e outside/written
fails ead-only docker cp followed locked.1:/
