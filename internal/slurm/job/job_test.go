package job

import (
	"bytes"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// TestStoredForm pins what a queued job holds. A case may gain a key, but must never lose or change one.
func TestStoredForm(t *testing.T) {
	const keysOf030 = `{"options":[{"name":"time","value":"5"},{"name":"hold"}],` +
		`"request":{"nodes":1,"tasks":2,"tasks_per_node":3,"tasks_per_gpu":4,"cpus_per_task":5,"cpus_per_gpu":6,"min_cpus":7,` +
		`"gpus":8,"gpus_per_node":9,"gpus_per_task":10,"gpu_type":"a100"},"layout":{"nodes":1,"tasks":2,"gpus":3,"cpus":4},` +
		`"submit_dir":"/d","submit_host":"h","exported":["RANK"]`
	old := Job{
		Options: Options{{Name: "time", Value: "5"}, {Name: "hold"}},
		Request: Resources{Nodes: 1, Tasks: 2, TasksPerNode: 3, TasksPerGPU: 4, CPUsPerTask: 5, CPUsPerGPU: 6, MinCPUs: 7,
			GPUs: 8, GPUsPerNode: 9, GPUsPerTask: 10, GPUType: "a100"},
		Layout: Layout{Nodes: 1, Tasks: 2, GPUs: 3, CPUs: 4}, SubmitDir: "/d", SubmitHost: "h", UserGangVariables: []string{"RANK"},
	}
	current := old
	current.FromSalloc, current.StepGPUs = true, 2
	for stored, j := range map[string]Job{keysOf030 + "}": old, keysOf030 + `,"salloc":true,"step_gpus":2}`: current} {
		want := []string{"GPUPOOL_SLURM_JOB=" + stored, "GPUPOOL_SLURM_SCRIPT_1=IyEvYmluL3NoCg=="}
		if got, err := j.Encode([]byte("#!/bin/sh\n")); err != nil || !slices.Equal(got, want) {
			t.Errorf("Encode() =\n%q, %v; want\n%q", got, err, want)
		}
		setEnv(t, want)
		if got, err := FromEnvironment(); err != nil || !reflect.DeepEqual(got, j) {
			t.Errorf("FromEnvironment() = %+v, %v; want %+v", got, err, j)
		}
	}
	if SupervisorCommand != "_job" || MailCommand != "_mail" {
		t.Errorf("queued jobs run _job and _mail, and not %s and %s", SupervisorCommand, MailCommand)
	}
}

func TestLongScriptTakesSeveralVariables(t *testing.T) {
	script := bytes.Repeat([]byte("0123456789\xff"), 20<<10)
	env, err := Job{}.Encode(script)
	if err != nil || slices.ContainsFunc(env, func(entry string) bool { return len(entry) >= 128<<10 }) {
		t.Fatalf("a variable exceeds the limit of Linux, or %v", err)
	}
	setEnv(t, env)
	if got, err := Script(); err != nil || !bytes.Equal(got, script) {
		t.Errorf("%d of %d bytes came back, %v", len(got), len(script), err)
	}
}

func setEnv(t *testing.T, env []string) {
	for _, entry := range env {
		name, value, _ := strings.Cut(entry, "=")
		t.Setenv(name, value)
	}
}
