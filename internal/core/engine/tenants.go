package engine

import "github.com/gpupool/gpupool/internal/core/engine/control"

// BindTenant gives a tenant that has no owner to a Unix user or group.
type BindTenant control.BindTenant

func (ev BindTenant) apply(e *Engine) { e.step.Out.Err = e.admin.BindTenant(control.BindTenant(ev)) }

// HoldForDisk names all the tenants whose logs are filling the server's disk. Their queued tasks wait, and others' do not.
type HoldForDisk struct{ Tenants []string }

func (ev HoldForDisk) apply(e *Engine) { e.admin.HoldForDisk(ev.Tenants) }
