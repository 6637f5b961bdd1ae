package resolve

import (
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/site/people"
)

func TestCanJoin(t *testing.T) {
	of := func(c Class, kinds ...string) Scheduling {
		return Scheduling{Workers: c, Class: c.ForScheduler(), GPUKinds: kinds}
	}
	on := func(r work.Request, kinds ...string) Scheduling { return of(Class{Request: r}, kinds...) }
	one, two := work.Request{GPUs: 1}, work.Request{GPUs: 2}
	for name, c := range map[string]struct {
		guest, host Scheduling
		want        bool
	}{
		"wider":                      {on(one), on(two), true},
		"narrower":                   {on(two), on(one), false},
		"a fraction on whole GPUs":   {on(work.Request{Milli: 250}), on(two), true},
		"a larger fraction":          {on(work.Request{Milli: 250}), on(work.Request{Milli: 500}), false},
		"a MIG profile":              {on(work.Request{Profile: "1g.10gb"}), on(one), false},
		"larger GPUs":                {on(one, "L4", "H100"), on(work.Request{GPUs: 1, Models: []string{"H100"}}, "H100"), true},
		"GPUs that may be too small": {on(one, "H100"), on(two, "L4", "H100"), false},
		"another image":              {on(one), of(Class{Request: two, Image: "other"}), false},
	} {
		if got := c.guest.CanRunOnWorkersOf(&c.host); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestWhichUsersShareWorkers(t *testing.T) {
	root, whole := func(*work.User) *people.Account { return nil }, work.Request{GPUs: 1}
	for name, c := range map[string]struct {
		server Server
		class  Class
		want   bool
	}{
		"processes":             {Server{AccountOf: root}, Class{Request: whole}, true},
		"locked GPUs":           {Server{}, Class{Request: whole}, false},
		"fractions":             {Server{AccountOf: root}, Class{Request: work.Request{Milli: 500}}, false},
		"containers":            {Server{AccountOf: root}, Class{Request: whole, Image: "i"}, false},
		"pods":                  {Server{AccountOf: root, Remote: true}, Class{Request: whole, Image: "i"}, true},
		"pods without an image": {Server{AccountOf: root, Remote: true}, Class{Request: whole}, false},
	} {
		c.class.User = &work.User{UID: 54321}
		m := Model{Scheduling: Scheduling{Workers: c.class}}
		if m.shareWorkers(&c.server); (m.Scheduling.Workers.User == nil) != c.want {
			t.Errorf("%s: got %s", name, m.Scheduling.Workers)
		}
	}
}
