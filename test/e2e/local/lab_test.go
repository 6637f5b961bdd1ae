//go:build linux

package local

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/gpupool/gpupool/internal/site/hosttest"
	"github.com/gpupool/gpupool/test/harness"
)

const labConfig = "/etc/gpupool/config.yaml"

// labMachine is the server of docs/lab.md. Sam is a student, and Ann and Bob are not.
type labMachine struct {
	machine
	env   string // the assignments with which root's commands see the mock's GPUs
	guide string
}

// keepVisible mounts a directory of the checkout where newMachine does not hide it.
func keepVisible(t *testing.T, dir string) string {
	elsewhere := t.TempDir()
	harness.Must(t, syscall.Mount(dir, elsewhere, "", syscall.MS_BIND, ""))
	t.Cleanup(func() { harness.Must(t, syscall.Unmount(elsewhere, syscall.MNT_DETACH)) })
	return elsewhere
}

// newLabMachine starts the service, and then adds the guide's rules to its file.
func newLabMachine(t *testing.T) labMachine {
	_, env := harness.MockGPUs(t, "gpu 4 A100-80GB", "gpu 4 RTX-4090")
	lib := hosttest.BuildMock(t, "nvml")
	m := labMachine{env: strings.ReplaceAll(strings.Join(env, " "), lib, keepVisible(t, lib))}
	guide, err := os.ReadFile(filepath.Join(hosttest.RepoRoot(t), "docs", "lab.md"))
	harness.Must(t, err)
	m.guide, m.machine = string(guide), newMachine(t, "ann", "bob", "sam")
	m.root("groupadd --force students && gpasswd --members sam students")

	const base = "server: {listen: '127.0.0.1:0'}\nprocess: {fence: false}\nqueue: {ttl: none, reserve_after: 6h}\n"
	harness.Must(t, os.WriteFile(labConfig, []byte(base), 0o644))
	m.admin("gpupool service install")
	rules := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindStringSubmatch(m.guide)[1]
	harness.Must(t, os.WriteFile(labConfig, []byte(base+rules), 0o644))
	return m
}

func (m labMachine) admin(line string) string {
	m.Helper()
	return m.root("export " + m.env + "; " + line)
}

// applyRules restarts the server with the guide's rules, and links Slurm's commands.
func (m labMachine) applyRules() {
	m.admin("systemctl restart gpupool && gpupool slurm install /usr/local/bin")
}

// says requires that a command succeeds, and that its output matches each pattern.
func (m labMachine) says(user, line string, patterns ...string) {
	m.Helper()
	if user == "root" {
		line = "export " + m.env + "; " + line
	}
	output := m.mustRun(user, line)
	m.Logf("%s$ %s\n%s", user, strings.TrimPrefix(line, "export "+m.env+"; "), output)
	for _, pattern := range patterns {
		if !regexp.MustCompile(pattern).MatchString(output) {
			m.Errorf("%s: %s: want %s in the output", user, line, pattern)
		}
	}
}

func (m labMachine) awaitLog(text string) {
	m.Helper()
	harness.Until(m.Context(), m.T, "the log says "+text, func() bool {
		log, _ := os.ReadFile("/var/log/gpupool.log")
		return strings.Contains(string(log), text)
	})
}

func (m labMachine) cancelAll() {
	m.root("for user in ann bob sam; do gpupool cancel --wait --all --tenant $user; done; true")
}

func (m labMachine) stop() {
	m.cancelAll()
	m.root("systemctl disable gpupool")
}

func TestLabGuide(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	if !inSandbox(t) {
		return
	}
	m := newLabMachine(t)
	defer m.stop()
	failed := harness.FollowGuideWith(t, "docs/lab.md", m.guide, func(user, command string) (string, error) {
		if user == "root" {
			command = "export " + m.env + "; " + command
		}
		return m.as(user, command)
	})
	if len(failed) != 1 || !strings.Contains(failed[0], "--time 12h") {
		t.Errorf("these commands failed: %q; want only the student's long job", failed)
	}
	m.says("ann", "gpupool wait 3; gpupool show 3; gpupool ps -a", `ran on +(A100|GeForce)`, `plain .*\(GeForce-RTX-4090-24GB\)`)
	m.says("sam", "gpupool book", "maintenance .* all GPUs")
	m.wantFailure("sam", "gpupool book all --for 1h", "only an operator or an admin")
	if report := m.mustRun("sam", "gpupool report --by kind"); strings.Contains(report, "ann") {
		t.Errorf("Sam sees Ann's hours:\n%s", report)
	}
	if pools := m.mustRun("ann", "gpupool pools; gpupool pools -o json"); strings.Contains(pools, "students") {
		t.Errorf("Ann sees a rule that is not hers:\n%s", pools)
	}
}

// TestLabDefaultsMisleadNobody has a case for each way in which a default kind or time could surprise a user.
func TestLabDefaultsMisleadNobody(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	if !inSandbox(t) {
		return
	}
	m := newLabMachine(t)
	defer m.stop()
	m.applyRules()
	m.root("gpupool quota set ann --guarantee 2")
	m.says("bob", "gpupool run -d --gpus 4 sleep 600 && gpupool show 1", "borrowed from another tenant's guaranteed quota")
	m.says("sam", "gpupool run -d sleep 600 && gpupool show 2", `for the kind A100-80GB \(--gpus N:A100-80GB\), it would fit now`)
	m.cancelAll()
	m.root("gpupool quota set ann --guarantee 0")

	m.says("ann", "gpupool book 2 --from '100h from now' --for 1h", `booked: .*\(GeForce-RTX-4090-24GB\)`)
	m.says("ann", "gpupool book 2:A100 --from 110h --for 1h", "name this one to use it: --gpus N:A100-80GB")
	m.wantFailure("sam", "gpupool book 2:A100 --from 120h --for 1h", "quota limit of 1 A100")

	const show = ` --parsable --wrap 'sleep 600') && squeue -h -j $id -o '%P %l %b' && scancel $id`
	for options, want := range map[string]string{
		"--gres=gpu:1":                     "small 4:00:00 gres:gpu:geforce_rtx_4090_24gb:1",
		"--gres=gpu:1 -t 0":                "small 3-00:00:00 ",
		"--gres=gpu:a100:1 -t 0":           "big 1-00:00:00 gres:gpu:a100_80gb:1",
		"--gres=gpu:rtx:1":                 "small ",
		"--gres=gpu:1 -p big,small -t 0":   "(big|small|big,small) 1-00:00:00 gres:gpu:1",
		"--exclusive":                      "small 4:00:00 gres:gpu:geforce_rtx_4090_24gb:4",
		"--tres-per-task=gres/gpu:a100=2":  "big 4:00:00 gres:gpu:a100_80gb:2",
		"--gres=gpu:1 -p big --array=1-20": "big 4:00:00 ",
	} {
		m.says("bob", "id=$(sbatch "+options+show, "(?m)^"+want)
	}
	m.says("bob", "srun -p big --gres=gpu:1 printenv SLURM_JOB_PARTITION; srun --gres=gpu:1 printenv SLURM_JOB_PARTITION", `(?ms)^big$.*^small$`)
	m.says("bob", "sacct -X -P -n -o partition,alloctres | tail -n 2", `big\|cpu=\d+,gres/gpu:a100_80gb=1,gres/gpu=1,`)

	m.root(`sed -i 's/"4090"/"4O90"/; s/name: "@students"/name: "@studnets"/; s/\["@students"\]/[students]/' ` + labConfig)
	warnings := []string{`default_kind of pool default names the kind \S+4O90\S+ which matches no GPU`, "group @studnets, which cannot be found", `for those, write \S+@students`}
	m.says("root", "gpupool config "+labConfig, warnings...)
	m.says("root", "gpupool doctor | tr -s ' \n' ' ' | grep -o 'rules.*'", warnings...)
	m.root("kill -HUP $(cat /run/main.pid)")
	m.awaitLog("@studnets, which cannot be found")
	m.says("root", "grep -e 'matches no' -e 'cannot be found' -e 'for those' /var/log/gpupool.log", warnings...)
}

func TestLabGroupsFollowTheUserDatabase(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	if !inSandbox(t) {
		return
	}
	m := newLabMachine(t)
	defer m.stop()
	m.applyRules()
	const longJob, refusal = "gpupool run --gpus 1:A100 --time 12h true", "is 8h on the kind A100"
	m.says("sam", "gpupool pools; sinfo -h -p big -o %l", "of @students on A100 have a time limit of 8h", `(?m)^8:00:00`)
	m.wantFailure("sam", longJob, refusal)
	m.wantFailure("sam", "gpupool run --gpus 2:A100 true", "limit")
	m.wantFailure("root", "gpupool quota set sam --limit 8", "has the quota of a group")

	m.mustRun("bob", longJob)
	m.root("gpasswd --add bob students")
	m.wantFailure("bob", longJob, refusal)
	m.root("gpasswd --delete bob students")
	m.mustRun("bob", "gpupool run --gpus 2:A100 --time 12h true")

	for lookup, logged := range map[string]string{"exit 1": "cannot list the groups of sam", "while [ -e $0 ]; do sleep 0.1; done; exit 1": "does not answer within 3s"} {
		harness.Must(t, os.WriteFile("/usr/local/bin/id", []byte("#!/bin/sh\n[ \"$1\" = -G ] || exec /usr/bin/id \"$@\"\n"+lookup+"\n"), 0o755))
		m.wantFailure("sam", longJob, refusal)
		m.admin("systemctl restart gpupool")
		m.wantFailure("sam", longJob, refusal)
		m.wantFailure("sam", "gpupool run --gpus 2:A100 true", "limit")
		m.mustRun("sam", "gpupool run true")
		m.mustRun("bob", longJob)
		m.wantFailure("ann", "gpupool book 1 --from 100h --for 1h", "could not be looked up yet") // She is new.
		m.awaitLog(logged)
		m.root("rm /usr/local/bin/id")
	}
	m.says("root", "grep 'last known' /var/log/gpupool.log")
	m.root("groupdel students")
	m.wantFailure("sam", longJob, refusal)

	m.says("root", "gpupool tenants remove sam && gpupool tenants create sam >/dev/null && gpupool report --by kind", `sam \(removed\) +GeForce`)
}

// A user joins a group, and loses the entry of his own. No step between may leave him without a limit.
func TestLabUserGoesStraightToAGroupsQuota(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	if !inSandbox(t) {
		return
	}
	m := newLabMachine(t)
	defer m.stop()
	for user, apply := range map[string]string{"ann": "systemctl restart gpupool", "bob": "kill -HUP $(cat /run/main.pid)"} {
		m.root(`sed -i '/^tenants:/a\  - {name: ` + user + `, limit_gpus: 1}' ` + labConfig)
		m.admin("systemctl restart gpupool")
		m.mustRun(user, "for i in 1 2 3; do gpupool run -d --gpus 1:A100 sleep 600; done")
		m.root("gpasswd --add " + user + " students && sed -i '/name: " + user + ",/d' " + labConfig)
		m.admin(apply)
		harness.Until(t.Context(), t, "the group's quota applies", func() bool {
			return strings.Contains(m.root("gpupool quota set "+user+" --limit 8 2>&1; true"), "has the quota of a group")
		})
		harness.Until(t.Context(), t, "a job runs", func() bool { return strings.Contains(m.mustRun(user, "gpupool ps"), " running ") })
		m.says(user, "gpupool ps | grep -c -e ' starting ' -e ' running '", `^1\n`)
		m.cancelAll()
	}
}

func TestSlurmGPUStat(t *testing.T) {
	hosttest.Long(t)
	t.Parallel()
	venv := hosttest.SlurmGPUStat(t)
	if !inSandbox(t) {
		return
	}
	venv = keepVisible(t, venv)
	m := newLabMachine(t)
	defer m.stop()
	m.applyRules()
	const sleep = " --wrap 'sleep 600'"
	m.mustRun("ann", "sbatch --gres=gpu:a100:2"+sleep+" && gpupool run -d sleep 600")
	m.mustRun("sam", "sbatch -p big --gres=gpu:1"+sleep+" && sbatch --gres=gpu:2"+sleep+" && sbatch -p big --gres=gpu:1"+sleep) // The last one waits.
	harness.Until(t.Context(), t, "four jobs run", func() bool { return m.root("squeue -h -t R | wc -l") == "4\n" })
	m.says("root", venv+"/bin/python "+venv+"/bin/slurm_gpustat --color 0",
		`total +8 +8 +2\n`, `a100_80gb +4 +4 +1\n`, `geforce_rtx_4090_24gb +4 +4 +1\n`,
		`ann +3 +a100_80gb: 2, geforce_rtx_4090_24gb: 1\n`, `sam +3 +a100_80gb: 1, geforce_rtx_4090_24gb: 2\n`)
}
