package commands

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

// The commands themselves are tested against a server, and beside a real Slurm, by TestSlurm in test/e2e/slurm.

// translate returns what sbatch makes of options: a summary of the task, or the error.
func translate(line string) string { return translateAt(apitype.SlurmSite{}, line) }

func translateAt(site apitype.SlurmSite, line string) string {
	opts, _, err := newOptionTable(sbatchOptions).parse(strings.Fields(line), false)
	if err != nil {
		return err.Error()
	}
	var warnings strings.Builder
	c := &invocation{Console: &console.Console{Err: &warnings}}
	if opts, err = c.settleOptions(opts); err != nil {
		return err.Error()
	}
	s, err := c.newSubmission(site, limitedPools(), opts, "job", []string{scriptArgument})
	if err != nil {
		return err.Error()
	}
	return fmt.Sprintf("members=%d gpus=%s cpus=%g memory=%s tasks=%s limit=%s priority=%s pool=%s warnings=[%s]",
		s.spec.Members, s.spec.GPUs, s.spec.CPUs, s.spec.Memory, s.job.Layout.TasksPerNode(), s.spec.MaxRuntime, s.spec.Priority, s.spec.Pool, &warnings)
}

func TestOptionsBecomeTasks(t *testing.T) {
	for line, want := range map[string]string{
		"":                           "members=0 gpus=0 cpus=1 ",
		"--reservation=demo":         "--reservation has no effect: a job uses its tenant's bookings",
		"--gres=gpu":                 "gpus=1 cpus=0 ",
		"--gres gpu:4":               "gpus=4 ",
		"--gres=gpu:a100":            "gpus=1:a100 ",
		"--gres=gpu:a100_1g.5gb:1":   "gpus=1g.5gb ",
		"--gres=gpu:4 --gres=none":   "gpus=0 ",
		"-Gh100:8 -N2":               "members=2 gpus=4:h100 ",
		"--gpus=8 --gpus-per-node=4": "members=2 gpus=4 ",
		"-n8 --ntasks-per-node=4 --gpus-per-task=1": "members=2 gpus=4 cpus=4 ",
		"-N3-5 -n7 -c2":                          "members=3 gpus=0 cpus=6 memory= tasks=3,2(x2) ",
		"-N4 -n2":                                "members=2 ",
		"-G2 --ntasks-per-gpu=2":                 "tasks=4 ",
		"-G2 --cpus-per-gpu=6 --mem-per-gpu=10G": "cpus=12 memory=20480MiB ",
		"--mem=1T --mem-per-cpu=500 -c4":         "memory=2000MiB ",
		"--mem=16gb":                             "memory=16384MiB ",
		"--mem=1500G":                            "memory=1500.000GiB ",
		"--mem=0":                                "memory= ",
		"-Ht1-1":                                 "limit=25h0m0s ",
		"--nice":                                 "priority=low",
		"--qos=high":                             "priority=high",
		"--gres=gpu:-1":                          "Invalid generic resource",
		"--gres=gpu:1g.5gb:2":                    "can have only one",
		"--gres=gpu:a:1,gpu:b:1":                 "one type",
		"--gres=gpu:999":                         console.ImpossibleRequest,
		"--mem=1.5G":                             "Invalid --mem",
		"--mem-per-gpu=1G":                       "needs GPUs",
		"-t 1:2:3:4":                             "Invalid --time",
		"--time=99999999-0":                      "Invalid --time",
		"--gpus-per 1":                           "ambiguous",
		"--hold=yes":                             "doesn't allow an argument",
		"-J":                                     "requires an argument",
	} {
		if got := translate(line); !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q in it", line, got, want)
		}
	}
}

// TestNoOptionIsIgnored guards against an option that is accepted, but neither read nor warned of.
func TestNoOptionIsIgnored(t *testing.T) {
	// These ask for what gpupool does in any case.
	const alwaysTrue = "wait-all-nodes ignore-pbs exact unbuffered all local clusters allclusters noconvert details"
	var source strings.Builder
	files, _ := filepath.Glob("../*/*.go")
	for _, name := range files {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		if !strings.HasSuffix(name, "_test.go") {
			source.Write(text)
		}
	}
	for _, command := range Commands() {
		for _, o := range newOptionTable(command.options) {
			if name := o.names[0]; !strings.Contains(source.String(), `"`+name+`"`) && !slices.Contains(strings.Fields(alwaysTrue), name) {
				t.Errorf("nothing reads %s --%s", command.Name, name)
			}
		}
	}
}

func TestParseTime(t *testing.T) {
	now := time.Date(2027, 3, 10, 14, 30, 0, 0, time.UTC)
	for text, want := range map[string]string{
		"now": "2027-03-10T14:30:00", "now+90": "2027-03-10T14:31:30", "NOW+2hours": "2027-03-10T16:30:00", "now-1week": "2027-03-03T14:30:00",
		"16:00": "2027-03-10T16:00:00", "9:15:30": "2027-03-11T09:15:30", "4 PM": "2027-03-10T16:00:00", "noon": "2027-03-11T12:00:00",
		"tomorrow": "2027-03-11T00:00:00", "2027-04-01": "2027-04-01T00:00:00", "2027-04-01T08:05": "2027-04-01T08:05:00",
		"04/01/28-08:05": "2028-04-01T08:05:00", "0401": "2027-04-01T00:00:00",
		"": "", "now+": "", "now*3": "", "now+1fortnight": "", "25:00": "", "2027-02-30": "",
	} {
		got := ""
		if at, ok := parseTime(text, now, true); ok {
			got = at.Format(job.TimeLayout)
		}
		if got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

func TestDirectives(t *testing.T) {
	for _, x := range []struct {
		script, want string
		skipped      int
	}{
		{"#SBATCH -J 'a # b' # -t 1\n\n# text\n#SBATCH\t--comment=x\\ y -H", "[{job-name a # b} {comment x y} {hold }]", 0},
		{"  #SBATCH -H\n#SBATCH -t 1\n", "[{time 1}]", 2},
		{"true\n#SBATCH -H\n", "[]", 3},
		{"sbatch <<END\n#SBATCH -H\nEND\n", "[]", 0},
	} {
		opts, skipped, err := directives([]byte("#!/bin/sh\n"+x.script), newOptionTable(sbatchOptions))
		if got := fmt.Sprint(opts); err != nil || got != x.want || skipped != x.skipped {
			t.Errorf("%q: got %s, line %d skipped, %v; want %s, line %d", x.script, got, skipped, err, x.want, x.skipped)
		}
	}
}

func TestDirectiveWarning(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{"job.sh": "#!/bin/sh\r\n#SBATCH -G4\r\n", "plain.sh": "#!/bin/sh\necho '#SBATCH'\n"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for line, want := range map[string]bool{
		"./job.sh": true, "bash -e job.sh": true, "/usr/bin/python3.11 job.sh": true,
		"./plain.sh": false, "cat job.sh": false, "sh .": false, "sh missing": false, "": false,
	} {
		if got := DirectiveWarning(strings.Fields(line), dir); (got != "") != want {
			t.Errorf("%q: got %q", line, got)
		}
	}
}

func TestInstallLeavesSlurmAlone(t *testing.T) {
	other, dir := t.TempDir(), t.TempDir()
	t.Setenv("PATH", other)
	theirs := filepath.Join(other, "sinfo")
	if err := os.WriteFile(theirs, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, into := range []string{dir, other} {
		_, err := Install(into)
		if _, missing := os.Lstat(filepath.Join(into, "sbatch")); err == nil || missing == nil {
			t.Errorf("installed into %s beside a real Slurm: %v", into, err)
		}
	}
	if removed, err := Remove(other); err != nil || len(removed) > 0 {
		t.Errorf("removed %v of a real Slurm: %v", removed, err)
	}
	t.Setenv("PATH", dir)
	for range 2 {
		if links, err := Install(dir); err != nil || len(links) != len(Commands()) {
			t.Fatalf("installed %v: %v", links, err)
		}
	}
	if removed, err := Remove(dir); err != nil || len(removed) != len(Commands()) {
		t.Errorf("removed %v: %v", removed, err)
	}
}

// FuzzCommands gives every command arbitrary arguments and an arbitrary script.
func FuzzCommands(f *testing.F) {
	f.Add("-o %9 -t 1-2:3 -a 1-3", "#!/bin/sh\n#SBATCH --gres=gpu:a:2 -J 'x\n")
	f.Add("-O name:.3|,x -j 1_[2-3],4 -S now-1day", "")
	f.Add("--exclusive -N1-3 -n9 -C [a|h100*2]&80gb -Gv100-32g:4 --mem-per-cpu=9T", "")
	f.Add("show hostnames a[1-3]b[07,9]", "")
	f.Add("update job 1 TimeLimit+=3", "")
	f.Fuzz(func(t *testing.T, line, script string) {
		if strings.Contains(line, "/") {
			t.Skip("the input could name any file as the script")
		}
		t.Chdir(t.TempDir())
		offline := func() (*client.Client, error) { return nil, errors.New("no server") }
		for _, command := range Commands() {
			var errs strings.Builder
			c := CLI{In: strings.NewReader(script), Out: io.Discard, Err: &errs, Connect: offline}
			if code := c.Main(t.Context(), append([]string{command.Name}, strings.Fields(line)...)); code != 0 && errs.Len() == 0 {
				t.Errorf("%s %s exits with %d and empty stderr", command.Name, line, code)
			}
		}
		// Without a server the commands stop before they translate a job.
		translateAt(apitype.SlurmSite{Pools: []string{"p"}, Nodes: []apitype.NodeType{testNodes("p", "H100-80GB", "Hopper", 2, 4, 81559)}}, line)
	})
}
