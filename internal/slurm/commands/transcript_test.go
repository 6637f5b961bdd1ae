package commands

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/slurm/job"
)

var rewrite = flag.Bool("rewrite", false, "rewrite the transcripts in testdata")

// TestMain hides the time zone and any surrounding Slurm job from the tests.
func TestMain(m *testing.M) {
	time.Local = time.UTC
	for _, entry := range os.Environ() {
		if job.HasAnyPrefix(entry, "SLURM", "SBATCH_", "SRUN_", "SALLOC_", "SQUEUE_", "SINFO_", "SACCT_", "GPUPOOL_SLURM_") {
			name, _, _ := strings.Cut(entry, "=")
			_ = os.Unsetenv(name)
		}
	}
	os.Exit(m.Run())
}

// TestTranscripts runs each "$ [VAR=VALUE...] COMMAND" line of testdata/*.txt against cannedAPI. The lines
// after it are its API requests (">"), standard output, standard error ("!"), mail and exit code.
func TestTranscripts(t *testing.T) {
	for _, name := range []string{"sbatch", "srun", "squeue", "sacct", "sinfo", "scancel", "scontrol", "sacctmgr", "mail"} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join("testdata", name+".txt")
			want, err := os.ReadFile(path)
			if err != nil {
				t.Fatal(err)
			}
			var entries []string
			for line := range strings.Lines(string(want)) {
				command, ok := strings.CutPrefix(line, "$ ")
				if !ok {
					continue
				}
				if strings.Contains(command, "--no-shell") { // It uses os/signal, which does not work in a bubble.
					entries = append(entries, line+runCommand(t, command))
					continue
				}
				synctest.Test(t, func(t *testing.T) {
					time.Sleep(time.Until(noon))
					entries = append(entries, line+runCommand(t, command))
				})
			}
			got := regexp.MustCompile(` +\n`).ReplaceAllString(strings.Join(entries, "\n"), "\n")
			if *rewrite {
				if err := os.WriteFile(path, []byte(got), 0o600); err != nil {
					t.Fatal(err)
				}
			} else if diff := cmp.Diff(string(want), got); diff != "" {
				t.Errorf("%s (-want +got):\n%s", path, diff)
			}
		})
	}
}

func runCommand(t *testing.T, line string) string {
	dir, err1 := os.Getwd()
	self, err2 := os.Executable()
	args, err3 := splitDirective(strings.TrimSpace(line))
	if err := errors.Join(err1, err2, err3); err != nil {
		t.Fatal(err)
	}
	mailbox := filepath.Join(t.TempDir(), "mail")
	t.Setenv("TEST_MAILBOX", mailbox)
	t.Setenv("PATH", filepath.Join(dir, "testdata", "bin")+":"+os.Getenv("PATH"))
	for ; strings.Contains(args[0], "="); args = args[1:] {
		name, value, _ := strings.Cut(args[0], "=")
		if name == "MAIL_TYPE" { // This abbreviates the stored job that the mail command reads.
			name = job.Variable
			value = `{"layout":{"nodes":1},"options":[{"name":"mail-user","value":"a@example.com"},{"name":"mail-type","value":"` + value + `"}]}`
		}
		t.Setenv(name, value)
	}

	var out, stderr strings.Builder
	api := &http.Client{Transport: &cannedAPI{log: &out}}
	cli := CLI{
		Version: "test", In: strings.NewReader(""), Out: &out, Err: &stderr,
		Connect: func() (*client.Client, error) {
			return client.New("http://server", "token", client.WithHTTPClient(api))
		},
		Foreground: func(_ context.Context, _ *client.Client, spec apitype.TaskSpec, terminal bool) (int, error) {
			fmt.Fprintf(&out, "> foreground %s terminal=%t\n", summarizeSpec(spec), terminal)
			return 7, nil
		},
		Exec: func(_ context.Context, _ *client.Client, id uint64, command []string, terminal bool) (int, error) {
			fmt.Fprintf(&out, "> exec %d %s terminal=%t\n", id, command, terminal)
			return 0, nil
		},
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour) // This ends --iterate.
	defer cancel()
	code := cli.Main(ctx, args)
	for line := range strings.Lines(stderr.String()) {
		out.WriteString("! " + line)
	}
	if mail, err := os.ReadFile(mailbox); err == nil {
		out.Write(mail)
	}
	if code != 0 {
		fmt.Fprintln(&out, "exit", code)
	}
	return strings.NewReplacer(self, "gpupool", dir, "$PWD").Replace(out.String())
}

// TestRejectedBeforeSubmission has the cases whose full text does not suit a transcript.
func TestRejectedBeforeSubmission(t *testing.T) {
	for options, want := range map[string]string{"-a x": "Invalid job array specification", "-o \xff": `"\xff" is not UTF-8`} {
		if got := runCommand(t, "sbatch --wrap=x "+options); !strings.HasPrefix(got, "> GET /v1/slurm\n! sbatch: error: "+want) {
			t.Errorf("%q: got %q, want %s", options, got, want)
		}
	}
}

func TestInvoked(t *testing.T) {
	for line, want := range map[string]string{
		"/usr/bin/squeue -l":      "squeue -l",
		"gpupool slurm squeue -l": "squeue -l",
		"gpupool slurm _job x":    "_job x",
		"gpupool slurm install":   "",
		"gpupool run squeue":      "",
		"gpupool":                 "",
		"":                        "",
	} {
		if args, ok := Invoked(strings.Fields(line)); ok != (want != "") || ok && strings.Join(args, " ") != want {
			t.Errorf("Invoked(%q) = %q, %t; want %q", line, args, ok, want)
		}
	}
}

func TestHelpOmitsIgnoredOptions(t *testing.T) {
	got := newOptionTable("H,hold nice=? t,time= t,tag= mpi= uid= hint=").help()
	if want := "  -H, --hold\n      --nice[=VALUE]\n  -t, --time=VALUE\n      --tag=VALUE\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestHelpListsBatchWhereItWorks(t *testing.T) {
	for command, want := range map[string]bool{"scancel": true, "sbatch": false} {
		var out strings.Builder
		CLI{Out: &out, Err: &out}.Main(t.Context(), []string{command, "--help"})
		if got := strings.Contains(out.String(), "--batch"); got != want {
			t.Errorf("%s --help lists --batch: %t, want %t", command, got, want)
		}
	}
}

func TestUserFilter(t *testing.T) {
	for option, want := range map[job.Option]string{{Name: "me"}: job.CurrentUser(), {Name: "user", Value: "0"}: "root"} {
		if f, err := newJobFilter(job.Options{option}); err != nil || !cmp.Equal(f.users, []string{want}) {
			t.Errorf("%v selects %q, %v; want %s", option, f.users, err, want)
		}
	}
}
