package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/secrets"
	"github.com/gpupool/gpupool/internal/server/auth"
	"github.com/gpupool/gpupool/internal/site/people"
)

// FirstTenant is the one that a new pool has, for who only wants to try; root's tasks are its, too.
const FirstTenant = "default"

// submitter completes and checks what callers submit: its tenant, pool, user and shell.
type submitter struct{ *server }

// addHostDefaults gives a request the configured CPUs and memory for its GPUs, unless it names its own.
func (s *submitter) addHostDefaults(r *work.Request) {
	each := s.cfg.PerGPU
	if each.CPUMilli == 0 && each.MemMiB == 0 {
		return
	}
	milli := int64(cmp.Or(1000*r.GPUs+r.Milli, 1000)) // A profile or a memory size counts as a whole GPU, as does none.
	r.CPUMilli = cmp.Or(r.CPUMilli, (each.CPUMilli*milli+999)/1000)
	r.MemMiB = cmp.Or(r.MemMiB, (each.MemMiB*milli+999)/1000)
}

// submitSpec fills in whose and where, hands a spec to the engine, and shows what became of it.
func (s *submitter) submitSpec(ctx context.Context, spec work.Spec, key string, shell *apitype.Shell, show func(view, *engine.Task)) (work.TaskID, error) {
	spec.Key = key
	if err := s.payer(ctx, &spec); err != nil {
		return 0, err
	}
	s.inPool(&spec)
	if err := s.acceptable(who(ctx), &spec); err != nil {
		return 0, err
	}
	if err := s.runsAs(ctx, &spec); err != nil {
		return 0, err
	}
	if err := s.keepShell(ctx, &spec, shell); err != nil {
		return 0, err
	}
	return s.enqueue(ctx, &spec, engine.Submit{Spec: spec}, show)
}

// acceptable refuses a spec that the configuration forbids, or that there is no disk space for.
func (s *submitter) acceptable(c caller, spec *work.Spec) (err error) {
	if spec.Priority == work.High && !c.all() {
		s.host.Read(func(e *engine.Engine) { err = e.CheckPriority(spec) })
	}
	if err == nil && spec.Webhook != "" {
		err = s.cfg.CheckWebhook(spec.Webhook)
	}
	if err != nil {
		return err
	}
	if err := s.allowed(spec); err != nil {
		return err
	}
	return s.cfg.Room()
}

// enqueue hands the engine an event that submits a spec, and shows the new task.
func (s *submitter) enqueue(ctx context.Context, spec *work.Spec, ev engine.Event, show func(view, *engine.Task)) (work.TaskID, error) {
	use, c, over := s.usage(), who(ctx), true
	var gone error
	id, err := s.host.DoThen(ctx, ev, func(e *engine.Engine, id work.TaskID) {
		var t *engine.Task
		if t, gone = find(e, c, id); gone == nil {
			over = t.State.Terminal() // submitted before, and ended since
			show(view{e, use}, t)
		}
	})
	if refused, is := errors.AsType[*work.Error](err); spec.Shell != "" && over && (err == nil || is && refused.Code != work.CodeUnavailable) {
		s.cfg.NoTask(spec.Tenant, spec.Shell)
	}
	return id, cmp.Or(err, gone)
}

// inPool fills in the pool where none is named.
func (s *submitter) inPool(spec *work.Spec) {
	spec.Pool = cmp.Or(spec.Pool, s.cfg.DefaultPool)
	if spec.Pool == "" {
		s.host.Read(func(e *engine.Engine) {
			if pools := e.Pools(); len(pools) > 0 {
				spec.Pool = pools[0].Name
			}
		})
	}
}

// payer fills in the tenant: the caller's own, or the only one there is.
func (s *submitter) payer(ctx context.Context, spec *work.Spec) error {
	c := who(ctx)
	if !c.all() {
		spec.Tenant = cmp.Or(spec.Tenant, c.Tenant)
		if spec.Tenant != c.Tenant {
			return work.Errorf(work.CodeForbidden, "you are %s and cannot submit for tenant %s: omit the tenant", c, spec.Tenant)
		}
		return nil
	}
	if spec.Tenant != "" {
		return nil
	}
	switch spec.Tenant = s.pays(c); {
	case c.Pays != "":
		return s.ownTenantOf(ctx, c.Identity)
	case spec.Tenant != "":
		return nil
	}
	var tenants []work.Tenant
	var onKubernetes bool
	s.host.Read(func(e *engine.Engine) { tenants, onKubernetes = e.Tenants(), isKubernetes(e) })
	// On Kubernetes every namespace becomes a tenant, without the admin having asked for a second one.
	if onKubernetes && s.host.Known().Tenant(FirstTenant) {
		spec.Tenant = FirstTenant
		return nil
	}
	if len(tenants) != 1 {
		return work.Errorf(work.CodeInvalid, "choose one of the %d tenants with --tenant: you are %s and have no default tenant", len(tenants), c)
	}
	spec.Tenant = tenants[0].Name
	return nil
}

// runsAs fills in whom a task runs as: its submitter, else the user whom its tenant was made for.
// No caller can say so. Without either it is as the settings say.
func (s *submitter) runsAs(ctx context.Context, spec *work.Spec) error {
	if spec.User = who(ctx).User; spec.User != nil || !s.cfg.AsUsers {
		return nil
	}
	var uid uint32
	if n, err := fmt.Sscanf(s.host.Known().Owner(spec.Tenant), auth.OwnerFormat, &uid); n != 1 || err != nil {
		return nil //nolint:nilerr // it is nobody's, or a group's
	}
	p, err := people.ByID(uid)
	if err != nil {
		return work.Errorf(work.CodeConflict, "tasks of tenant %s run as its user, and %s", spec.Tenant, err)
	}
	spec.User = &p.User
	return nil
}

// keepShell puts the shell that a task was typed in where only its program finds it. The limits
// are those of the process that calls, not what it says.
func (s *submitter) keepShell(ctx context.Context, spec *work.Spec, said *apitype.Shell) (err error) {
	if said == nil {
		return nil
	}
	shell := secrets.Shell{Dir: said.Dir, Environ: said.Environ}
	if said.Upload != "" {
		shell.Upload = uploadOf(who(ctx), said.Upload)
	}
	if said.Umask != "" {
		mask, err := strconv.ParseInt(said.Umask, 8, 32)
		if err != nil {
			return work.Errorf(work.CodeInvalid, "invalid umask %q: expected an octal number such as 022", said.Umask)
		}
		shell.Umask = new(int(mask))
	}
	if c := who(ctx); spec.User != nil && c.typed() {
		if shell.Limits, err = people.LimitsOf(c.Peer.PID, c.Peer.UID); err != nil {
			return work.Errorf(work.CodeConflict, "%s", err)
		}
	}
	spec.Shell, err = s.cfg.Secrets.KeepShell(spec.Tenant, spec.Key, shell)
	return err
}

// allowed refuses a task that names a secret that is not there, or a folder, image, volume
// or network that it may not. All are looked at again when it starts, which may be later.
func (s *submitter) allowed(spec *work.Spec) error {
	for _, x := range spec.Secrets {
		if _, ref := work.SplitSecret(x); !s.cfg.Secrets.Has(spec.Tenant, ref) {
			return work.Errorf(work.CodeInvalid, "tenant %s has no secret %q: gpupool secrets set %s", spec.Tenant, ref, ref)
		}
	}
	if err := s.cfg.Refuses(spec.Container); err != nil {
		return work.Errorf(work.CodeForbidden, "%s", err)
	}
	if spec.Redirected() && s.cfg.DefaultImage {
		return work.ErrOutputFileInContainer()
	}
	if spec.Dir == "" || spec.Image != "" || len(s.cfg.Dirs) == 0 {
		return nil // a folder of an image is not one of the host's
	}
	for _, d := range s.cfg.Dirs {
		if rel, err := filepath.Rel(d, spec.Dir); err == nil && filepath.IsAbs(spec.Dir) && filepath.IsLocal(rel) {
			return nil
		}
	}
	return work.Errorf(work.CodeForbidden, "the working directory %s is not allowed (tasks.dirs): expected it in or below %s", spec.Dir, strings.Join(s.cfg.Dirs, ", "))
}

// submitsAs reports whether a caller's own tasks have the tenant and the user of a spec. Only then
// may it get the caller's environment, which can hold keys.
func (s *submitter) submitsAs(c caller, spec *work.Spec) bool {
	sameUser := c.User == nil || spec.User != nil && c.User.UID == spec.User.UID
	return sameUser && cmp.Or(c.Tenant, s.pays(c)) == spec.Tenant
}
