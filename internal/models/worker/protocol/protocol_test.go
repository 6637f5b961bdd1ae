package protocol

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"
)

// The messages with every field set, as each version writes them. Running workers and servers of these
// versions depend on them: add a line for a new version, and never change one.
const (
	want0 = `{"revision":7,"engines":[{"model":"m","kind":"vllm","command":["vllm"],"env":["A=b"],"health":"/h","key":"k",` +
		`"state":"awake","gpu_mib":1,"busy":true,"start":2,"asked":3}],"end":true}`
	report0 = `{"revision":7,"engines":[{"model":"m","state":"asleep","changes":"cold","why":"w","port":1,"took":2,"gpu_mib":3,` +
		`"main_mib":4}],"leave":"2026-01-02T03:04:05Z","main_mib":5,"gpu_mib":6,"freezes":true}`

	want1 = `{"revision":7,"engines":[{"model":"m","kind":"vllm","command":["vllm"],"env":["A=b"],"health":"/h","key":"k",` +
		`"dir":"/d","stop_command":["s"],"state":"awake","gpu_mib":1,"kv_mib":2,"kv_tokens":3,"busy":true,` +
		`"lora":{"slots":4,"rank":5,"all":[{"name":"a","path":"/a"}]},"adapters":[{"name":"a","path":"/a"}],` +
		`"from":"f","weights":"/w","start":6,"silence":7,"stall":8,"asked":9}],"end":true,"limit_mib":10}`
	report1 = `{"revision":7,"protocol":1,"engines":[{"model":"m","state":"asleep","changes":"cold","asked":1,"why":"w",` +
		`"port":2,"took":3,"gpu_mib":4,"main_mib":5,"kv_mib":6,"suspended":true,"stalled":true,"version":"v","sleeps":true,` +
		`"pauses":true,"reloads":true,"preempts":true,"rounds_pinned":true,"started_as":"s","permanent":true,"out_of_memory":true,` +
		`"need_kv_mib":7,"adapters":[{"name":"a","path":"/a","id":"i","why":"w"}]}],"leave":"2026-01-02T03:04:05Z",` +
		`"main_mib":8,"main_free_mib":9,"gpu_mib":10,"freezes":true}`
)

// Version 2 only appends fields to the messages of version 1.
var (
	want2 = strings.Replace(want1, `"asked":9`, `"asked":9,"device":1,"devices":2,"offload_mib":3,"secrets":["S"],"sealed":"AQ==",`+
		`"run_as":{"name":"n","uid":1,"gid":2,"groups":[3],"home":"/h"}`, 1)
	report2 = strings.NewReplacer(`"why":"w"}]`, `"why":"w"}],"device":1,"devices":2,"offload_mib":3`,
		`"freezes":true`, `"freezes":true,"memory_limit":"1","public_key":"AQ=="`).Replace(report1)
)

// So does version 3.
var (
	want3 = strings.NewReplacer(`"stall":8`, `"stall":8,"output":1`, `["s"]`, `["s"],"launch":"l"`,
		`"home":"/h"}`, `"home":"/h"},"state_kib":1,"no_sleep":true,"check":2,"to_disk":true,"no_disk":true,"copy_once_failure":"w"`).Replace(want2)
	report3 = strings.NewReplacer(`"offload_mib":3`, `"offload_mib":3,"cannot_sleep":"w","sized_itself":true,"rests_on_disk":true,"on_disk":true`+
		`,"cannot_rest_on_disk":"w","switch_failure":"w","copies_once":true,"stock_sleep":"w","copy_once_failure":"w"`,
		`"AQ=="`, `"AQ==","device_mib":[1,2]`, `,"kv_mib"`, `,"device_mib":[1],"left_mib":2,"layers":{"on_gpu":3,"total":4,"overflow":true},"kv_mib"`,
		`"started_as"`, `"launch":"l","started_as"`).Replace(report2)
)

// And version 4.
var (
	want4 = strings.Replace(want3, `"copy_once_failure":"w"`, `"copy_once_failure":"w",`+
		`"probe":{"route":"/r","model":"m","unproven":true,"on_trial":true,"round":1},"texts":[{"word":"w","path":"/p","content":"AQ==","script":true}]`, 1)
	report4 = strings.Replace(report3, `"copies_once"`, `"probed":{"round":1,"answered":true,"failure":"w"},"copies_once"`, 1)
)

// Either side of version 4 may lack the fields for a change of leader.
var (
	wantWithTerm   = strings.TrimSuffix(want4, "}") + `,"term":"t"}`
	reportWithTerm = strings.Replace(strings.TrimSuffix(report4, "}"), `"copies_once"`, `"inherited":1,"copies_once"`, 1) + `,"term":"t"}`
)

// Or those for a model's kind and its lost files.
var (
	wantWithKind = strings.NewReplacer(`"probe":`, `"download":{"path":"/p","job":"j"},"probe":`,
		`"unproven"`, `"required":true,"unproven"`).Replace(wantWithTerm)
	reportWithKind = strings.Replace(reportWithTerm, `"answered":true,"failure":"w"`, `"answered":true,"failure":"w","route":"/r","context_tokens":1`, 1)
)

// Or those for loaders.
var (
	wantWithLoader   = strings.Replace(wantWithKind, `"script":true}]`, `"script":true}],"try_loader":"l"`, 1)
	reportWithLoader = strings.Replace(reportWithKind, `"copy_once_failure":"w"`, `"copy_once_failure":"w","tries_loader":true,"loader_failure":"w"`, 1)
)

const pauseCheck = `{"result":"failed","why":"w","version":"v","gpu_kind":"g","host_cache":true}`

// Or those for pauses.
var (
	wantWithPauses   = strings.Replace(wantWithLoader, `"try_loader":"l"`, `"try_loader":"l","pause_checks":[`+pauseCheck+`]`, 1)
	reportWithPauses = strings.Replace(reportWithLoader, `"loader_failure":"w"`, `"loader_failure":"w","sleep_refused":true,"pause_check":`+pauseCheck, 1)
)

const fallback = `{"backend":"b","toolchain":"t","version":"v"}`

// Or those with which a start recovers.
var (
	wantWithRemedies   = strings.Replace(wantWithPauses, pauseCheck+`]`, pauseCheck+`],"bos":"b","fallbacks":[`+fallback+`],"context_limit":1`, 1)
	reportWithRemedies = strings.Replace(reportWithPauses, pauseCheck, pauseCheck+`,"backend":"b","fallback":`+fallback+`,"fit_tokens":1`, 1)
)

// Or those that tell a limit's free memory from the machine's.
var reportWithLimit = strings.Replace(reportWithRemedies, `"main_free_mib":9`, `"main_free_mib":9,"machine_free_mib":1,"limit_free_mib":2,"limit_mib":3`, 1)

// Or the path that a start waits for.
var reportWithPath = strings.Replace(reportWithLimit, `"stalled":true`, `"stalled":true,"waits_for":"/p"`, 1)

func withSampler(message string) string {
	return strings.ReplaceAll(message, `"backend":"b"`, `"backend":"b","sampler_only":true`)
}

func TestEncodedForm(t *testing.T) {
	for _, c := range []struct {
		line    string
		message any
		newest  bool
	}{
		{want0, &DesiredState{}, false}, {report0, &Report{}, false},
		{want1, &DesiredState{}, false}, {report1, &Report{}, false},
		{want2, &DesiredState{}, false}, {report2, &Report{}, false},
		{want3, &DesiredState{}, false}, {report3, &Report{}, false},
		{want4, &DesiredState{}, false}, {report4, &Report{}, false},
		{wantWithTerm, &DesiredState{}, false}, {reportWithTerm, &Report{}, false},
		{wantWithKind, &DesiredState{}, false}, {reportWithKind, &Report{}, false},
		{wantWithLoader, &DesiredState{}, false}, {reportWithLoader, &Report{}, false},
		{wantWithPauses, &DesiredState{}, false}, {reportWithPauses, &Report{}, false},
		{wantWithRemedies, &DesiredState{}, false}, {reportWithRemedies, &Report{}, false}, {reportWithLimit, &Report{}, false},
		{reportWithPath, &Report{}, false},
		{withSampler(wantWithRemedies), &DesiredState{}, true}, {withSampler(reportWithPath), &Report{}, true},
		{`{"usage":"m","kv":0.5,"waiting":1,"queries":3,"hits":2}`, &Usage{}, true},
	} {
		if err := json.Unmarshal([]byte(c.line), c.message); err != nil {
			t.Fatal(err)
		}
		if got, err := json.Marshal(c.message); err != nil || string(got) != c.line {
			t.Errorf("got  %s (%v)\nwant %s", got, err, c.line)
		}
		if unset := unsetFields(reflect.ValueOf(c.message).Elem()); c.newest && len(unset) > 0 {
			t.Errorf("%T has fields that no message here pins: %v", c.message, unset)
		}
	}
}

func unsetFields(v reflect.Value) (names []string) {
	switch v.Kind() {
	case reflect.Slice:
		return unsetFields(v.Index(0))
	case reflect.Struct:
		for f, value := range v.Fields() {
			switch {
			case !f.IsExported():
			case value.IsZero():
				names = append(names, f.Name)
			default:
				names = append(names, unsetFields(value)...)
			}
		}
	}
	return names
}

func TestParseReport(t *testing.T) {
	for line, want := range map[string]bool{
		report0 + "\n": true,
		strings.Replace(report1, `"freezes"`, `"of_a_later_release":1,"freezes"`, 1): true,
		report1[:40]:               false,
		`{"name":"a","path":"/a"}`: false,
	} {
		if r, ok := ParseReport([]byte(line)); ok != want || ok && r.Revision != 7 {
			t.Errorf("%s: got %+v, %t", line, r, ok)
		}
	}
}
