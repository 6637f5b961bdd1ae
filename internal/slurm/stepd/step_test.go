package stepd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gpupool/gpupool/internal/slurm/job"
)

// ParseOptions reads words of the form NAME[=VALUE]. It is exported for package stepd_test.
func ParseOptions(line string) (opts job.Options) {
	for word := range strings.FieldsSeq(line) {
		name, value, _ := strings.Cut(word, "=")
		opts = append(opts, job.Option{Name: name, Value: value})
	}
	return opts
}

// twoNodes is a job with two tasks, CPUs and GPUs on each of two nodes.
func twoNodes(t *testing.T) *allocation {
	layout := job.Layout{Nodes: 2, Tasks: 4, CPUs: 2, GPUs: 2}
	return &allocation{Job: job.Job{Layout: layout}, id: 7, hosts: []string{"a", "b"}, stateDir: t.TempDir()}
}

// reserveStep returns the host and GPUs of each rank of a new step, which keeps its slots until the test ends.
// It must run in a synctest bubble.
func reserveStep(t *testing.T, a *allocation, options string) (string, error) {
	s, err := a.planStep(ParseOptions(options), []string{"true"}, nil)
	if err != nil {
		return "", err
	}
	t.Cleanup(s.release)
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if err := s.reserve(ctx); err != nil {
		return "", err
	}
	var ranks []string
	for _, node := range s.nodeSteps() {
		for _, task := range node.Tasks {
			ranks = append(ranks, strings.TrimSuffix(fmt.Sprint(node.Host, task.GPUs), "[]"))
		}
	}
	return strings.Join(ranks, " "), nil
}

func TestStepPlacement(t *testing.T) {
	for _, tc := range []struct{ options, want, wantErr string }{
		{options: "", want: "a a b b"},
		{options: "ntasks=3", want: "a a b"},
		{options: "ntasks=2 ntasks-per-node=2", want: "a a"},
		{options: "nodelist=b", want: "b b"},
		{options: "exclude=a", want: "b b"},
		{options: "relative=1", want: "b b"},
		{options: "gpus-per-task=1", want: "a[0] a[1] b[0] b[1]"},
		{options: "ntasks=5 overcommit", want: "a a a b b"},
		{options: "ntasks=5", wantErr: "More processors requested"},
		{options: "nodes=3", wantErr: "3 nodes, and it can use 2"},
		{options: "gres=gpu:3", wantErr: "3 GPUs per node"},
		{options: "nodelist=c", wantErr: "the job has a,b"},
	} {
		synctest.Test(t, func(t *testing.T) {
			if got, err := reserveStep(t, twoNodes(t), tc.options); got != tc.want || !strings.Contains(fmt.Sprint(err), tc.wantErr) {
				t.Errorf("%+v: got %q, %v", tc, got, err)
			}
		})
	}
}

func TestConcurrentStepsDivideTheJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := twoNodes(t)
		a.StepGPUs = 1
		for _, want := range []string{"a[0]", "b[0]", "a[1]", "b[1]"} {
			if got, err := reserveStep(t, a, "ntasks=1"); got != want {
				t.Errorf("got %q, %v; want %q", got, err, want)
			}
		}
		if got, err := reserveStep(t, a, "ntasks=1"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a step in a full job got %q, %v; want it to wait", got, err)
		}
		if got, err := reserveStep(t, a, "ntasks=1 overlap"); got != "a[0]" {
			t.Errorf("with --overlap: got %q, %v", got, err)
		}
	})
}

func TestNodeNames(t *testing.T) {
	hostname, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	for _, tc := range []struct{ inherited, hosts, peers, want string }{
		{inherited: "n[1-2]", want: "n1 n2"},
		{hosts: "127.0.0.5", peers: "127.0.0.5", want: hostname},
		{hosts: "127.0.0.5,127.0.0.6", peers: "127.0.0.7,127.0.0.8", want: "127.0.0.5 127.0.0.6"},
		{hosts: ",", peers: "127.0.0.7,127.0.0.8", want: "127.0.0.7 127.0.0.8"}, // Empty names fail without a DNS query.
	} {
		t.Setenv(job.NodesVariable, tc.inherited)
		t.Setenv("GPUPOOL_HOSTS", tc.hosts)
		t.Setenv("GPUPOOL_PEERS", tc.peers)
		if got := strings.Join(currentNodeNames(len(strings.Fields(tc.want))), " "); got != tc.want {
			t.Errorf("%+v: got %q", tc, got)
		}
	}
	for name, want := range map[string]string{"n1.example.com": "n1", "127.0.0.2": "127.0.0.2"} {
		if got := shortName(name); got != want {
			t.Errorf("shortName(%q) = %q, want %q", name, got, want)
		}
	}
}
