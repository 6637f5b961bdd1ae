package engine

import (
	"strings"
	"testing"
	"time"

	"github.com/gpupool/gpupool/internal/core/work"
)

func (l membersLab) deploy(tenant, name string) *Task {
	s := work.Spec{Tenant: tenant, Name: name, Class: work.Inference, Request: work.Request{GPUs: 1}}
	s.AdoptedWorkload = name
	return l.run(s, 1000*time.Hour)
}

func (l membersLab) toldTenant(t *Task) string {
	return l.e.ReasonFor(t, Viewer{Role: work.RoleTenant}).Msg
}

// Bob's gang needs all eight GPUs, and waits for Ann's jobs. His guarantee lets his server pass it.
func TestGangIsToldOfItsTeamsServer(t *testing.T) {
	for _, limit := range []float64{0, 8} {
		l := newMembersLab(t, 2)
		l.step(SetTenant{work.Tenant{Name: "bob", GuaranteeGPUs: 4, LimitGPUs: limit}})
		l.start("ann", 3, time.Hour)
		l.start("ann", 3, time.Hour)
		gang := l.run(work.Spec{Tenant: "bob", Request: work.Request{GPUs: 4, Members: 2}}, time.Hour)
		server := l.deploy("bob", "Deployment/chat")
		for _, wait := range []time.Duration{time.Minute, 2 * time.Hour} { // Ann's jobs end in between.
			l.after(wait, "queued running", gang, server)
			if told := l.toldTenant(gang); !strings.Contains(told, "own tenant's Deployment/chat") || !strings.Contains(told, "stop Deployment/chat") {
				t.Errorf("with a limit of %g, the gang is told: %s", limit, told)
			}
		}
		l.step(Cancel{Task: server.ID})
		l.after(time.Minute, "running", gang)
	}
}

func TestOwnServerIsBlamedOnlyIfItIsInTheWay(t *testing.T) {
	l := newMembersLab(t, 2)
	l.deploy("bob", "Deployment/chat")
	l.start("ann", 3, 0)
	l.start("ann", 4, 0)
	if told := l.toldTenant(l.start("bob", 4, 0)); strings.Contains(told, "Deployment") {
		t.Errorf("a task that will fit on the other host is told: %s", told)
	}
}

func TestNoRemedyIfAnotherTenantsServerBlocksToo(t *testing.T) {
	l := newMembersLab(t, 1)
	l.deploy("bob", "Deployment/chat")
	l.deploy("ann", "Deployment/secret")
	told := l.toldTenant(l.start("bob", 4, 0))
	if !strings.Contains(told, "Deployment/chat") || strings.Contains(told, "stop ") || strings.Contains(told, "secret") {
		t.Errorf("it is told: %s", told)
	}
}

func TestOwnServerIsNotBlamedIfAnotherHostWillBeFree(t *testing.T) {
	for name, fill := range map[string]func(membersLab){
		"a borrower's server": func(l membersLab) {
			p := l.e.pools.All[0].Pool
			p.MinRuntime = 10 * time.Minute
			l.step(SetPools{[]work.Pool{p}})
			l.step(SetTenant{work.Tenant{Name: "bob", GuaranteeGPUs: 6}})
			l.run(work.Spec{Tenant: "ann", Class: work.Inference, Request: work.Request{GPUs: 4}}, 100*time.Hour)
		},
		"a long job": func(l membersLab) {
			l.run(work.Spec{Tenant: "ann", Request: work.Request{GPUs: 4}}, 50*time.Hour)
			l.pass(l.now.Add(49 * time.Hour))
		},
	} {
		l := newMembersLab(t, 2)
		l.deploy("bob", "Deployment/chat")
		fill(l)
		wide := l.start("bob", 4, 0)
		if told := l.toldTenant(wide); !wide.IsQueued() || strings.Contains(told, "Deployment") {
			t.Errorf("behind %s, it is %s: %s", name, wide.State, told)
		}
		l.after(2*time.Hour, "running", wide)
	}
}

func TestOnlyTheServersOverTheLimitAreNamed(t *testing.T) {
	l := newMembersLab(t, 2)
	l.step(SetTenant{work.Tenant{Name: "bob", LimitGPUs: 3}})
	l.deploy("bob", "Deployment/old")
	newest := l.deploy("bob", "Deployment/new")
	pair := l.start("bob", 2, 0)
	if told := l.toldTenant(pair); !strings.Contains(told, "stop Deployment/new,") || strings.Contains(told, "Deployment/old") {
		t.Errorf("it is told: %s", told)
	}
	l.step(Cancel{Task: newest.ID})
	l.after(time.Minute, "running", pair)
}
