//! The check at the mount: a task waits while its node lacks the copy that it is bound to.

use shoal_tests::cluster::Cluster;
use shoal_tests::needs_root;

/// `has FILES`: the task runs on a volume with these files. `waits TEXT`: it waits, and says why.
const FUNCTIONS: &str = r#"
has() { local files; files=$(shoal task exec db.1 ls /var/opt) && [[ $(echo $files) == "$1" ]]; }
waits() { soon prints "$1" shoal service ps --no-trunc db; prints 0/1 shoal service ls; }
"#;

/// A missing disk, other files in its place, and a deleted volume.
const LOST_FILES: &str = r#"
volume=$(dirname "$(shoal volume inspect -f '{{.Mountpoint}}' data)")
shoal task stop db.1
mv "$volume/_data" "$volume/aside"; mkdir "$volume/_data"
shoal task start -d db.1
waits 'waits for volume data'
soon fails 'volume data' shoal doctor
rmdir "$volume/_data"; mv "$volume/aside" "$volume/_data"
soon has rows

shoal task stop db.1
rm "$volume/shoal-stamp.json"; mv "$volume/_data/rows" "$volume/_data/restored"
shoal task start -d db.1
waits 'waits for volume data'
soon fails 'volume move --use-existing data n2' shoal doctor
shoal volume move --use-existing data n2
soon has restored

fails 'shoal task stop db.1' shoal volume reset --force data
shoal task stop db.1
shoal volume export -q data -o data.tar
prints 'shoal volume reset data' shoal volume rm --force data
shoal task start -d db.1
waits 'is missing on node n2'
shoal volume import -q --node n2 data data.tar
soon has restored

shoal task stop db.1
shoal volume reset --force data
shoal task start db.1
has ''
shoal task exec db.1 touch /var/opt/rows
"#;

/// A stack whose next deployment would part the task from its data.
const STACK: &str = r#"
stack() {
    echo "version: '3.8'
services: {db: {image: '$IMAGE', command: sleep 1d, stop_grace_period: 0s,
        volumes: ['$1:/var/opt'], deploy: {placement: {constraints: [node.hostname==$2]}}}}
volumes: {$1: {}}" >stack.yml
}
stack data n2
shoal stack deploy -q --resolve-image never -c stack.yml s
for deploy in 'shoal stack deploy --dry-run' 'shoal stack deploy' '/usr/bin/docker stack deploy'; do
    stack data n1
    fails 'shoal volume move s_data' $deploy --resolve-image never -c stack.yml s
    stack other n2
    fails 'new, empty volume at /var/opt' $deploy --resolve-image never -c stack.yml s
done
shoal stack rm s
"#;

/// A move, and the removal of the node that has the data then.
const MOVE: &str = r#"
shoal volume move -q data n3
soon has rows
soon fails 'outdated' shoal volume export --node n2 data -o old.tar
shoal volume export --node n2 --outdated data -o old.tar
prints 'waits' shoal node rm --force n3
waits 'was on a node that has been removed'
shoal volume abandon data
waits 'outdated copy of volume data'
shoal volume move --use-existing data n2
soon has rows
"#;

#[test]
fn a_task_waits_for_its_own_copy_until_a_user_chooses_another() {
    needs_root!();
    let cluster = Cluster::up_with("vc", 1, 2);
    check(&cluster, cluster.lab.image_of_tools());
}

/// The same for both runtimes.
pub fn check(cluster: &Cluster, image: &str) {
    let create = "shoal node update --availability pause n1
        shoal service create -q --name db --update-monitor 0s --stop-grace-period 0s \
            --constraint node.hostname==n2 --mount src=data,dst=/var/opt $IMAGE sleep 1d
        shoal service update -q --constraint-rm node.hostname==n2 db
        shoal task exec db.1 touch /var/opt/rows";
    for script in [create, LOST_FILES, STACK, MOVE] {
        cluster.script("n1", &[("IMAGE", image)], &[FUNCTIONS, script].concat());
    }
}
