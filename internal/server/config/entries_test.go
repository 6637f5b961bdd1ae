package config

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestBadEntryStopsNothingElse(t *testing.T) {
	good := map[string]string{
		"tenants": "{name: good, namespaces: [taken]}", "models": "{name: good, command: [x], aliases: [taken]}", "pools": "{name: good}",
	}
	for _, c := range []struct{ list, entry, name, want string }{
		{"tenants", "{name: a, limit_gpu: 1}", "a", "did you mean limit_gpus"},
		{"tenants", "{name: a, limit_gpus: two}", "a", "tenants[1].limit_gpus: expected"},
		{"tenants", "{name: a, namespaces: [taken]}", "a", "already belongs to tenant good"},
		{"tenants", `{name: a, namespaces: ["ml-*"]}`, "a", "patterns are not supported"},
		{"tenants", "{nme: a}", "", "did you mean name"},
		{"tenants", "a", "", "expected keys with values"},
		{"models", "{name: a, source: 's3://b/c'}", "a", "models[1]"},
		{"models", "{name: a, command: [x], aliases: [taken]}", "a", "is model good already"},
		{"pools", `{name: a, hosts: ["["]}`, "a", "pools[1].hosts: expected a pattern"},
		{"pools", "{name: a, time_limits: [{class: batch}]}", "a", "pools[1].time_limits[0].class: expected"},
	} {
		var text string
		for list, entry := range good { // map order is irrelevant: the keys differ
			if list == c.list {
				entry += ", " + c.entry
			}
			text += list + ": [" + entry + "]\n"
		}
		got, err := parseValid("c.yaml", []byte(text))
		if err != nil || len(got.Tenants) != 1 || len(got.Models) != 1 || len(got.Pools) != 1 || len(got.Refused) != 1 {
			t.Errorf("%s: got %v, and the entries %v %v %v", c.entry, err, got.Tenants, got.Models, got.Pools)
		}
		refusal := fmt.Sprint(got.Refused.In(c.list)[c.name])
		if _, strict := Parse("c.yaml", []byte(text)); !strings.Contains(refusal, c.want) || fmt.Sprint(strict) != refusal {
			t.Errorf("%s: the server says %q, and the check %q; want %q from both", c.entry, refusal, strict, c.want)
		}
	}
}

func TestWarningsOfSettingsThatDoNothing(t *testing.T) {
	for text, want := range map[string]string{
		"tenants: [{name: a, limit_gpus: 0}]":                     `limit_gpus: 0, which means no limit. To forbid GPUs, write limit_models: {"*": 0}`,
		"tenants: [{name: a, limit_memory: 0GiB}]":                "limit_memory: 0, which",
		`pools: [{name: p, time_limits: [{tenants: ["*"]}]}]`:     "matches no tenant",
		"tenants: [{name: a, limit_gpus: 0.5}, {name: no-limit}]": "",
	} {
		c, err := Parse("c.yaml", []byte(text))
		if got := strings.Join(c.Warnings, "\n"); err != nil || !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("%s: got %q, %v; want %q", text, got, err, want)
		}
	}
}

func TestNeedsRestart(t *testing.T) {
	next, err := Parse("c.yaml", []byte("{tenants: [{name: a}], queue: {ttl: 2h}, pools: [{name: p}], tasks: {dirs: []}}"))
	if got := Default().NeedsRestart(next); err != nil || !slices.Equal(got, []string{"pools", "queue.ttl"}) {
		t.Errorf("got %v, %v", got, err)
	}
}
