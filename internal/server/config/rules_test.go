package config

import (
	"os/user"
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
)

func withLimit(rule string) string { return "pools: [{name: p, time_limits: [{" + rule + "}]}]\n" }

func TestRulesThatCannotWorkAreRefused(t *testing.T) {
	for text, want := range map[string]string{
		withLimit("kind: 4090, max_run: 1h, default_run: 1h"):              "",
		"pools: [{name: p, default_kind: 4090}]":                           "",
		`tenants: [{name: "@Domain Users", limit_gpus: 1}]`:                "",
		`pools: [{name: p, default_kind: "A100,4090"}]`:                    "default_kind",
		withLimit(`kind: "A100|", max_run: 1h`):                            "expected a kind of GPU",
		withLimit("max_run: 1h, default_run: 2h"):                          "at most max_run (1h)",
		withLimit("class: interactive, default_run: 2h"):                   "only to training",
		withLimit(`tenants: ["@"], max_run: 1h`):                           "one Unix group",
		`tenants: [{name: "@a,b", limit_gpus: 1}]`:                         "one Unix group",
		`tenants: [{name: "@a", namespaces: [x]}]`:                         "namespaces",
		withLimit("kind: A100, max_run: 1h") + "kubernetes: {serve: true}": "not supported on Kubernetes",
		"tenants: [{name: '@a'}]\nauth: {users: {tenant: group}}":          "without the @",
	} {
		if _, err := Parse("c.yaml", []byte(text)); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", text, err, want)
		}
	}
}

func TestRulesThatMatchNothingGetAWarning(t *testing.T) {
	group, err := user.LookupGroupId("0")
	if err != nil {
		t.Skip("this machine has no group 0")
	}
	m := Machine{
		Nodes: func() []apitype.NodeType {
			return []apitype.NodeType{{Pool: "p", Model: "A100-80GB", GPUs: 4, GPUMemoryMiB: 81920}}
		},
		HasTenant: func(name string) bool { return name == "a-team" || name == "no-such-usr" },
		HasToken:  func(name string) bool { return name == "a-team" },
	}
	for text, want := range map[string]string{
		withLimit(`tenants: [a-team, root, "@` + group.Name + `"], kind: a100, max_run: 1h`): "",
		withLimit(`kind: "A100|A10", max_run: 1h`):                                           `"A10", which matches no GPU: the kinds are A100-80GB`,
		withLimit(`tenants: ["@no-such-group"], max_run: 1h`):                                "getent group no-such-group",
		withLimit("tenants: [no-such-user], max_run: 1h"):                                    "no known tenant",
		"pools: [{name: p, default_kind: 4090}]":                                             "default_kind of pool p",
		"tenants: [{name: a-team, limit_models: {H100: 1}}]":                                 "limit_models of tenant a-team",
		"tenants: [{name: no-such-usr, limit_gpus: 1}]":                                      "names no-such-usr, which is no user",
		"tenants: [{name: a-team}, {name: root}, {name: models}, {name: '*'}]":               "",
		"slurm: {partitions: [{names: [big], model: H100}]}":                                 "slurm for big",
	} {
		c, err := Parse("c.yaml", []byte(text))
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(c.Unmatched(m), "\n"); (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", text, got, want)
		}
	}
}
