package serving

import (
	"testing"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/models/endpoint"
	"github.com/gpupool/gpupool/internal/site/people"
)

func TestWhichUsersShareWorkers(t *testing.T) {
	root, whole := Machine{SwitchesUsers: true}, work.Request{GPUs: 1}
	for name, c := range map[string]struct {
		o     Options
		class endpoint.Class
		want  bool
	}{
		"processes":             {Options{Machine: root}, endpoint.Class{Request: whole}, true},
		"locked GPUs":           {Options{}, endpoint.Class{Request: whole}, false},
		"fractions":             {Options{Machine: root}, endpoint.Class{Request: work.Request{Milli: 500}}, false},
		"containers":            {Options{Machine: root}, endpoint.Class{Request: whole, Image: "i"}, false},
		"pods":                  {Options{Machine: root, Remote: true}, endpoint.Class{Request: whole, Image: "i"}, true},
		"pods without an image": {Options{Machine: root, Remote: true}, endpoint.Class{Request: whole}, false},
	} {
		c.class.User = &work.User{UID: 54321}
		if got, _ := c.o.share(c.class); (got.User == nil) != c.want {
			t.Errorf("%s: got %s", name, got)
		}
	}
}

func TestWorkersOfEarlierReleasesGetThePresentClass(t *testing.T) {
	p := newPool(Options{Machine: Machine{SwitchesUsers: true, DefaultUser: &people.Person{User: work.User{UID: 54321}}}})
	class, _ := p.o.share(endpoint.Class{Pool: "p", Request: work.Request{GPUs: 1}})
	var task endpoint.Task
	for old, uid := range map[string]uint32{
		`{"pool":"p","request":{"gpus":1}}`: 54321,
		`{"pool":"p","request":{"gpus":1},"secrets":["S"],"user":{"name":"ann","uid":54322,"gid":1}}`: 54322,
	} {
		var spec work.Spec
		spec.Labels = map[string]string{label: old}
		p.classify(&task, &spec)
		if task.Class != class.String() || !task.Dedicated || task.RunAs.UID != uid {
			t.Errorf("%s: got %+v", old, task)
		}
	}
	spec := p.spec(class)
	p.classify(&task, &spec)
	if task.Class != class.String() || task.Dedicated || spec.User.UID != 0 {
		t.Errorf("a new worker: got %+v, run by %+v", task, spec.User)
	}
}
