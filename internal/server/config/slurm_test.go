package config

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
)

func TestSlurmAliasesAreChecked(t *testing.T) {
	pools := map[string]bool{"main": true}
	for want, alias := range map[string]apitype.SlurmAlias{
		"":                                   {Names: []string{"gpu-*"}, Pool: "main", Model: "H100"},
		"gpu_types[0].names: expected":       {Pool: "main"},
		`got ["gpu["]`:                       {Names: []string{"gpu["}},
		`gpu_types[0].pool: pool "mian" is `: {Names: []string{"gpu"}, Pool: "mian"},
	} {
		err := checkSlurmAlias("slurm.gpu_types[0].", alias, pools)
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want %q", alias, err, want)
		}
	}
}
