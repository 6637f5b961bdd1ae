package remedy

import (
	"regexp"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

func TestReadersAreToldOnlyWhatTheyCanUse(t *testing.T) {
	unusable := map[bool]*regexp.Regexp{
		true:  regexp.MustCompile(`--[a-z]|SIG[A-Z]+|export |[A-Z_]+=|\$|sbatch|systemctl|configuration file|\{[a-z]+\}`),
		false: regexp.MustCompile(`Helm|annotation|gpupool\.dev|kubectl|Secret|\b(pod|node)s?\b|settings\.|\{[a-z]+\}`),
	}
	for kind, row := range table() { // map order is irrelevant: each row stands alone
		for _, inFile := range []bool{false, row.serverFile != ""} {
			r := Remedy{Kind: kind, Task: 7, Limit: time.Hour, Request: &work.Request{GPUs: 2}, Name: "x", GPUs: 2, InFile: inFile}
			if r.For(Reader{Role: row.role}) == "" {
				t.Errorf("%s has no wording for a server", kind)
			}
			for _, onKubernetes := range []bool{false, true} {
				text := r.For(Reader{work.RoleAdmin, onKubernetes})
				if word := unusable[onKubernetes].FindString(text); word != "" {
					t.Errorf("%s names %q (on Kubernetes: %t): %s", kind, word, onKubernetes, text)
				}
			}
			for _, role := range []work.Role{"", work.RoleInference, work.RoleViewer} {
				if text := r.For(Reader{Role: role}); text != "" {
					t.Errorf("the role %q can change nothing, and is told: %s", role, text)
				}
			}
		}
	}
}

func TestOnlyAdminsAreToldOfAGuarantee(t *testing.T) {
	r := Remedy{Kind: GuaranteeModels, GPUs: 2}
	for _, c := range []struct {
		reader Reader
		want   string
	}{
		{Reader{Role: work.RoleOperator}, ""},
		{Reader{Role: work.RoleAdmin}, "guarantee the models 2 GPU(s) with gpupool quota set models --guarantee 2"},
		{Reader{work.RoleAdmin, true}, "guarantee the models 2 GPU(s) with {name: models, guarantee_gpus: 2} in the Helm value settings.tenants"},
	} {
		if got := r.For(c.reader); got != c.want {
			t.Errorf("%+v is told %q, want %q", c.reader, got, c.want)
		}
	}
}
