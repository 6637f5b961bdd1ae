package serving

import (
	"testing"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestModelNamesItsKindShortly(t *testing.T) {
	o := host(t)
	o.DefaultPool, o.ConfigModels = "main", []apitype.ModelSpec{{Name: "chat", Command: []string{"serve"}, GPUs: "1:80GB"}}
	s := New(o)
	if err := s.reloader.applyConfigured(t.Context()); err != nil {
		t.Fatal(err)
	}
	models, unusable := s.resolver.resolveAll(s.store.all())
	if len(models) != 1 {
		t.Fatal(unusable)
	}
	unittest.Equal(t, "its kinds", models[0].Scheduling.Workers.Request.Models, []string{"H100-80GB"})
}
