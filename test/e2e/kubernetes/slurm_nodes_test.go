package kubernetes

import (
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/internal/site/kubernetes/nodetest"
	"github.com/gpupool/gpupool/test/harness"
)

// slurmServers is a lab's two servers, set up as docs/kubernetes.md says.
type slurmServers struct {
	*labCluster
	python string // the directory with python and torchrun
}

// TestSlurmOnTwoServers runs Slurm's commands on two real kubelets with shared homes.
func TestSlurmOnTwoServers(t *testing.T) {
	hosttest.RequireMakeTarget(t, "test-slurm-nodes")
	python := filepath.Dir(hosttest.Torch(t))
	c := slurmServers{newLabCluster(t), python}
	c.setUp()
	for _, x := range []struct {
		name string
		run  func(slurmServers)
	}{
		{"without a login", slurmServers.needsLogin},
		{"login", slurmServers.submitsFromEither},
		{"torchrun", slurmServers.trainsOneModel},
		{"submitit", slurmServers.runsSubmititArray},
		{"steps and signals", slurmServers.stopsRemoteSteps},
		{"doctor", slurmServers.comparesNodes},
	} {
		t.Run(x.name, func(t *testing.T) { x.run(slurmServers{&labCluster{c.in(t), c.log}, python}) })
	}
}

func (c slurmServers) setUp() {
	c.killServer()
	c.write("config.yaml", "server: {listen: ':8470', insecure: true, socket: /run/gpupool/gpupool.sock, data: /var/lib/gpupool}\n"+
		"kubernetes: {serve: true, kubeconfig: /home/kubeconfig, namespace: gpupool, shared_home: true, image: '"+nodetest.Busybox+"'}\n")
	c.write("hosts", fmt.Sprintf("127.0.0.1 localhost\n%s node1\n%s node2\n", c.real.Nodes[0].IP(), c.real.Nodes[1].IP()))
	c.asRoot(0, "mount --bind /home/hosts /etc/hosts && ln -sf gpupool/gpupool.sock /run/gpupool.sock")
	c.asRoot(1, "mount --bind /home/hosts /etc/hosts")
	c.asRoot(0, "PATH= /home/gpupool slurm install /home/daemon/bin")
	c.startServer()
}

func (c slurmServers) asRoot(node int, script string) string {
	c.T.Helper()
	return harness.Run(c.real.Nodes[node].Command("sh", "-c", script)).OK(c.T)
}

// expect runs a script in a shell of the user daemon on a node, and matches its output.
func (c slurmServers) expect(node int, script, pattern string) {
	c.T.Helper()
	got := harness.Run(c.real.Nodes[node].Command("timeout", "540", "setpriv", "--reuid", "1", "--regid", "1", "--clear-groups", "env", "--default-signal", "-i", "-C", "/home/daemon",
		"PATH=/home/daemon/bin:/usr/bin:/bin:/home", "HOME=/home/daemon", "bash", "-c", "exec 2>&1; "+script))
	if !regexp.MustCompile(pattern).MatchString(got.Stdout) {
		c.T.Errorf("%s: %s; want a match of %s", script, got, pattern)
	}
}

func (c slurmServers) needsLogin() {
	c.expect(0, `sbatch -QW -a 1-2 -G4 -o 'plain-%a' --wrap 'touch on-$(hostname); until [ -e on-node1 -a -e on-node2 ]; do sleep 0.2; done; srun hostname'; sort plain-*`, `^node1\nnode2\n$`)
	c.expect(0, `sbatch -N2 --wrap true`, `gpupool login`)
}

func (c slurmServers) submitsFromEither() {
	c.write("daemon/token", c.asRoot(0, "/home/gpupool tokens create --tenant daemon"))
	c.expect(1, `gpupool login http://node1:8470 --token-file token >/dev/null 2>&1; mkdir project; cd project; export MINE=yes
		gpupool run sh -c 'echo $(id -u) $PWD $MINE' 2>/dev/null; sbatch -QW -o o --wrap 'echo $(id -u) $PWD $MINE'; cat o`, `^(1 /home/daemon/project yes\n){2}$`)
}

const twoNodeJob = `#!/bin/bash
#SBATCH --job-name=ddp
#SBATCH --partition=gpu
#SBATCH --nodes=2
#SBATCH --ntasks-per-node=1
#SBATCH --gres=gpu:1
#SBATCH --time=00:10:00
#SBATCH --output=%x.out
head=$(scontrol show hostnames "$SLURM_JOB_NODELIST" | head -n 1)
srun torchrun --nnodes "$SLURM_NNODES" --nproc_per_node 1 --rdzv_id "$SLURM_JOB_ID" --rdzv_backend c10d --rdzv_endpoint "$head:29500" ddp.py
`

// distributedTraining can learn both weights only from both ranks' data.
const distributedTraining = `
import socket, torch
torch.distributed.init_process_group("gloo")
rank = torch.distributed.get_rank()
model = torch.nn.parallel.DistributedDataParallel(torch.nn.Linear(2, 1, bias=False))
optimizer = torch.optim.SGD(model.parameters(), lr=0.5)
for _ in range(30):
    optimizer.zero_grad()
    ((model(torch.eye(2)[rank]) - [3, 5][rank]) ** 2).sum().backward()
    optimizer.step()
print("learned", socket.gethostname(), *(round(w) for w in model.module.weight[0].tolist()))
torch.distributed.destroy_process_group()
`

func (c slurmServers) trainsOneModel() {
	c.write("daemon/ddp.sbatch", twoNodeJob)
	c.write("daemon/ddp.py", distributedTraining)
	c.expect(1, "PATH="+c.python+`:$PATH sbatch -W ddp.sbatch; echo "exit $?"; grep ^learned ddp.out | sort | grep . || cat ddp.out`, `exit 0\nlearned node1 3 5\nlearned node2 3 5\n$`)
}

// submititArray has tasks that wait for each other, so that they cannot run one after another on one node.
const submititArray = `
import pathlib, socket, time, submitit

def meet(n):
    pathlib.Path(f"met-{n}").touch()
    while len(list(pathlib.Path().glob("met-*"))) < 4:
        time.sleep(0.2)
    return socket.gethostname()

executor = submitit.AutoExecutor(folder="logs", cluster="slurm")
executor.update_parameters(gpus_per_node=2, timeout_min=10, slurm_partition="gpu")
print(*sorted(job.result() for job in executor.map_array(meet, range(4))))
`

func (c slurmServers) runsSubmititArray() {
	c.write("daemon/sweep.py", submititArray)
	packages := filepath.Join(hosttest.SlurmTools(c.T), "..", "lib", "python*", "site-packages")
	c.expect(0, "PYTHONPATH=$(echo "+packages+") "+c.python+"/python sweep.py", `node1 node1 node2 node2\n$`)
}

const remoteSteps = `#!/bin/bash
#SBATCH -N2 --exclusive -o steps.out
srun sh -c 'echo $(hostname) $CUDA_VISIBLE_DEVICES $(scontrol show hostnames | sort)' | sort
echo input | srun -r1 -N1 -n1 cat
srun -K sh -c '[ $SLURM_PROCID = 1 ] && echo $$ >pid && exec sleep 900; until [ -s pid ]; do sleep 0.2; done; exit 1' 2>/dev/null
srun -r1 -N1 -n1 sh -c 'while kill -0 $(cat pid); do sleep 0.2; done 2>/dev/null; echo killed'
srun bash -c 'trap "echo saved; exit" TERM; touch up-$SLURM_PROCID; while :; do sleep 0.2; done' 2>/dev/null
`

func (c slurmServers) stopsRemoteSteps() {
	c.write("daemon/steps.sbatch", remoteSteps)
	c.expect(0, `j=$(sbatch --parsable steps.sbatch); until [ -e up-0 -a -e up-1 ] || [ -z "$(squeue -h -j $j)" ]; do sleep 0.5; done
		scancel $j; gpupool wait $j >/dev/null 2>&1; grep -v CANCELLED steps.out`,
		`^node1 (GPU-node1-\d,?){4} node1 node2\nnode2 (GPU-node2-\d,?){4} node1 node2\ninput\nkilled\nsaved\nsaved\n$`)
}

func (c slurmServers) comparesNodes() {
	const doctor = "/home/gpupool doctor --config /home/config.yaml --verbose | grep -A8 -w homes"
	if said := c.asRoot(0, doctor); !strings.Contains(said, "2 nodes have the same users, homes and /home/gpupool") {
		c.T.Errorf("doctor reports a difference between equal nodes:\n%s", said)
	}
	c.asRoot(1, `sed s/^daemon:x:1:/daemon:x:77:/ /etc/passwd >/run/passwd && mount --bind /run/passwd /etc/passwd &&
		mount -t tmpfs tmpfs /home/daemon && mount --bind /bin/true /home/gpupool`)
	said := c.asRoot(0, doctor)
	for _, want := range []string{"user daemon on node2: 77; here: 1", "home /home/daemon on node2", "binary /home/gpupool on node2"} {
		if !strings.Contains(said, want) {
			c.T.Errorf("doctor did not report %q:\n%s", want, said)
		}
	}
}
