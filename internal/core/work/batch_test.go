package work

import (
	"strings"
	"testing"
)

func TestExpandOutputName(t *testing.T) {
	names := OutputNames{Task: 12, Array: 10, Index: 2, Member: 1, Name: "../a b", User: "ann", Host: "gpu1"}
	for pattern, want := range map[string]string{
		"plain.log": "plain.log", "%j-%A_%a.%t": "12-10_2.1", "%4a %1j %9u": "0002 12 ann", "%99a": "0000000002",
		"logs/%x@%N": "logs/.._a b@gpu1", "100%%j": "100%j",
		"%": "", "%3": "", "%q": "", "a\x00b": "",
	} {
		if got, err := names.Expand(pattern); got != want || (err != nil) != (want == "") {
			t.Errorf("%q gives %q, %v; want %q", pattern, got, err, want)
		}
	}
}

func FuzzExpandOutputName(f *testing.F) {
	f.Add("logs/%x-%4a.%%", "a/b")
	f.Add("%99999999999999999999j", "")
	f.Fuzz(func(t *testing.T, pattern, name string) {
		got, err := OutputNames{Name: name}.Expand(pattern)
		if err == nil && strings.Count(got, "/") != strings.Count(pattern, "/") {
			t.Errorf("%q with the name %q gives %q, which is in another directory", pattern, name, got)
		}
	})
}

func TestBatchOptionsAreValidated(t *testing.T) {
	for want, spec := range map[string]Spec{
		"on_end: the command's":     {OnEnd: []string{""}},
		"no file to append to":      {Streams: Streams{AppendOutput: true}},
		"on a terminal":             {Streams: Streams{OutputFile: "out", Terminal: Terminal{80, 24}}},
		"in a container":            {Streams: Streams{ErrorFile: "err"}, Container: Container{Image: "python"}},
		"cannot be requeued":        {TimeoutRequeues: 1, Streams: Streams{Stdin: true}},
		"out of range":              {TimeoutRequeues: -1},
		"64 hexadecimal digits":     {Scripts: []Script{{"a.sh", "00"}}},
		"not after the start time":  {Begin: 2, Deadline: 1},
		"at most 1000 others, got ": {AfterFailure: make([]TaskID, 600), AfterEach: make([]TaskID, 600)},
	} {
		spec.Tenant, spec.Command = "a", []string{"x"}
		if err := spec.Validate(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}
