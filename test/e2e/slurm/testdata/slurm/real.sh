#!/usr/bin/env bash
# Runs a command beside a real one-node Slurm with accounting: real.sh UNPACKED DIRECTORY COMMAND...
# UNPACKED holds Debian's packages (scripts/setup-slurm.sh). They appear in /usr only inside the
# namespaces made here, and every daemon ends with the command. It needs root.
set -euo pipefail
if [[ $$ != 1 ]]; then
  exec unshare --net --mount --pid --uts --ipc --fork --kill-child --mount-proc bash "$0" "$@"
fi
unpacked=$1 state=$2
shift 2

ip link set lo up
ip addr add 127.0.0.2/8 dev lo # getaddrinfo answers only where there is an address besides 127.0.0.1
hostname localhost
mount -t tmpfs -o mode=755 tmpfs /run
mkdir -p /run/{munge,unpacked,slurm/{state,spool,db}}
mount --bind "$unpacked/usr" /run/unpacked
mount -t overlay -o lowerdir=/run/unpacked:/usr overlay /usr
export PATH=/usr/sbin:/usr/bin:/sbin:/bin SLURM_CONF=/run/slurm/slurm.conf

cat >$SLURM_CONF <<END
ClusterName=gpupool
SlurmctldHost=localhost(127.0.0.1)
SlurmUser=root
StateSaveLocation=/run/slurm/state
SlurmdSpoolDir=/run/slurm/spool
SlurmctldLogFile=$state/slurmctld.log
SlurmdLogFile=$state/slurmd.log
ProctrackType=proctrack/linuxproc
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
SlurmdParameters=config_overrides
SchedulerParameters=batch_sched_delay=0,sched_interval=1
DependencyParameters=kill_invalid_depend
AccountingStorageType=accounting_storage/slurmdbd
AccountingStorageHost=127.0.0.1
AccountingStoreFlags=job_comment
MailProg=/bin/true
MessageTimeout=90
BatchStartTimeout=120
GresTypes=gpu
NodeName=localhost NodeAddr=127.0.0.1 CPUs=64 RealMemory=8000 Gres=gpu:4
PartitionName=main Nodes=ALL Default=YES
END
echo 'CgroupPlugin=cgroup/v1' >/run/slurm/cgroup.conf
for n in 0 1 2 3; do mknod /run/slurm/gpu$n c 1 3; done
echo 'Name=gpu File=/run/slurm/gpu[0-3]' >/run/slurm/gres.conf
install -m 600 /dev/stdin /run/slurm/slurmdbd.conf <<END
DbdHost=localhost
DbdAddr=127.0.0.1
SlurmUser=root
StorageType=accounting_storage/mysql
StorageHost=127.0.0.1
LogFile=$state/slurmdbd.log
MessageTimeout=90
END

# await repeats a command until it succeeds, for at most five minutes.
await() {
  local end=$((SECONDS + 300))
  until "$@" >"$state/await.log" 2>&1; do
    ((SECONDS < end)) || { echo "Slurm did not start: $* fails" && tail -n 20 "$state"/*.log && exit 1; }
    sleep 0.2
  done
}
listens() { : <>"/dev/tcp/127.0.0.1/$1"; }
node_is_idle() { [[ $(sinfo -h -o %T) == idle ]]; }

mungekey -c -k /run/munge/key
munged -f --key-file /run/munge/key --log-file "$state/munge.log" --seed-file /run/munge/seed
mariadbd --no-defaults --user=root --datadir=/run/slurm/db --socket=/run/slurm/db.sock \
  --bind-address=127.0.0.1 --skip-grant-tables --innodb-log-file-size=8M >"$state/db.log" 2>&1 &
await listens 3306
slurmdbd
await listens 6819
await sacctmgr -i add cluster gpupool
slurmctld
slurmd
await node_is_idle
"$@"
