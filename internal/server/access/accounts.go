package access

import (
	"cmp"

	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/api"
	"github.com/gpupool/gpupool/internal/site/people"
	"github.com/gpupool/gpupool/internal/site/runner/podman"
)

// checkVolumes rejects the volumes of a task that its Unix account cannot reach on this machine.
func (a *Access) checkVolumes(spec *work.Spec) error {
	cfg := a.config
	if len(spec.Volumes) == 0 || cfg.Kubernetes.Serve || cfg.Server.Runner == "process" {
		return nil
	}
	if spec.User != nil {
		return podman.CheckReachable(*spec.User, cfg.Podman.Volumes, spec.Volumes)
	}
	name := cmp.Or(cfg.Process.Users[spec.Tenant], cfg.Process.DefaultUser)
	if name == "" {
		return nil
	}
	account, err := people.Parse(name)
	if err != nil {
		return nil //nolint:nilerr // The directory service may be down. The runner knows the account, and checks again.
	}
	return podman.CheckReachable(account.User, cfg.Podman.Volumes, spec.Volumes)
}

// accounts describes the Unix users of tenants' tasks.
func (a *Access) accounts() api.Accounts {
	cfg := a.config
	inPods := cfg.Kubernetes.Serve && !cfg.Kubernetes.SharedHome
	inSealedContainers := !cfg.Kubernetes.Serve && cfg.Server.Runner == "podman" && len(cfg.Podman.Volumes) == 0
	if inPods || inSealedContainers {
		return api.Accounts{}
	}
	return api.Accounts{
		Shared:     cfg.Process.DefaultUser,
		ByTenant:   cfg.Process.Users,
		HasSignIns: a.oidc != nil || cfg.Auth.Certificates.TenantFrom != "",
	}
}
