package placement

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/gpupool/gpupool/internal/core/gpu"
	"github.com/gpupool/gpupool/internal/core/work"
)

// A GPU whose capabilities limit what fits on it is indexed under a variant of its model, with a model number of its
// own (gpu.Model.WithLimits). The search then needs no check for each GPU. For example, an A100 that is fixed in MIG
// mode is a variant, and the A100 without limits is its base model.
//
// Capabilities can change while slices are allocated. Slices are always measured with the base
// model, so they stay valid under any variant.

// ensureModelVariant returns the model number under which a GPU is indexed. It adds a variant to the cluster's models
// if the GPU is the first of its model with these limits.
func (c *Cluster) ensureModelVariant(info gpu.GPUInfo) int {
	n, base := c.Model(info.Model)
	limits := info.Capabilities.Limits(base.Model)
	if limits == (gpu.Limits{}) {
		return n
	}
	n = slices.IndexFunc(c.models, func(g *gpu.Geometry) bool { return g.Model.Key == info.Model && g.Model.Limits == limits })
	if n < 0 {
		n = len(c.models)
		c.models = append(c.models, gpu.NewGeometry(base.Model.WithLimits(limits)))
	}
	return n
}

// compareModels orders model numbers by memory. Variants are numbered in the order in which they
// were first seen, which a snapshot does not keep, so their numbers must not break a tie.
func (c *Cluster) compareModels(a, b int) int {
	x, y := &c.models[a].Model, &c.models[b].Model
	baseNumberX, baseX := c.Model(x.Key)
	baseNumberY, baseY := c.Model(y.Key)
	return cmp.Or(cmp.Compare(baseX.Model.MemoryMiB, baseY.Model.MemoryMiB), baseNumberX-baseNumberY,
		x.Limits.Compare(y.Limits))
}

// ModelOf returns the model number of a GPU, as CandidateModels and ModelSet use it.
func (c *Cluster) ModelOf(n int) int { return c.GPUs[n].model }

// BaseModelOf returns the number of a GPU's model without limits. Unlike ModelOf it never changes.
func (c *Cluster) BaseModelOf(n int) int { return c.GPUs[n].baseModel }

// BaseGeometry returns the geometry of a GPU's hardware, whatever limits the GPU has now.
func (c *Cluster) BaseGeometry(n int) *gpu.Geometry { return c.models[c.GPUs[n].baseModel] }

// Info returns a GPU as its driver last described it, with its capabilities.
func (c *Cluster) Info(n int) gpu.GPUInfo {
	h := c.Hosts[c.GPUs[n].Host]
	if i := slices.Index(h.GPUs, n); i >= 0 {
		return h.Info.GPUs[i]
	}
	return gpu.GPUInfo{}
}

// MissingCapability explains which capability keeps a request off the GPUs of a pool. It returns "" if no
// GPU lacks a capability that the request needs. It looks at every GPU, so it is meant for messages.
func (c *Cluster) MissingCapability(pool string, r work.Request) string {
	for _, g := range c.GPUs {
		if g.Removed() || g.model == g.baseModel || c.Hosts[g.Host].Pool != pool || !c.AllowsHost(&r, c.Hosts[g.Host]) {
			continue
		}
		if !serves(c.models[g.baseModel].Model, r) {
			continue
		}
		if reason := missingCapability(c.models[g.model].Model, c.Info(g.Number).Capabilities, r); reason != "" {
			return fmt.Sprintf("GPU %d %s", g.Number, reason)
		}
	}
	return ""
}

// missingCapability explains why a GPU of the model variant m cannot serve r, or returns "". m.Limits says which limits apply,
// and caps has the driver's reason for each.
func missingCapability(m gpu.Model, caps gpu.Capabilities, r work.Request) string {
	switch {
	case r.GPUs > 0 && m.Limits.NoWhole:
		return "is not available as a whole GPU: " + caps.NoWholeReason
	case r.GPUs > 1 && m.Limits.NoMultiGPU:
		return "cannot be combined with other GPUs: " + caps.NoMultiGPUReason
	case serves(m, r) || m.Limits.MIG == "":
		return ""
	case m.Limits.Layout == gpu.NoInstances:
		return "has MIG on and no usable instance: " + caps.NoMIGChangeReason
	case m.Limits.Layout != "":
		return fmt.Sprintf("has only the MIG instances %s: %s", m.Limits.Layout, caps.NoMIGChangeReason)
	}
	return fmt.Sprintf("has MIG %s: %s", m.Limits.MIG, caps.NoMIGChangeReason)
}
