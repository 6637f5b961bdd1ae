package nvidia

import "slices"

// A GPU that is on record but that NVML does not list has either failed or been replaced. The first must stay reported as
// broken. The second is usual for a rented container, which keeps its data and gets other GPUs.

// forgetReplaced drops the absent GPUs that others have replaced, or that the administrator excludes. added are the GPUs
// that were not on record.
func (d *Driver) forgetReplaced(added []*card) {
	present := slices.DeleteFunc(slices.Clone(d.gpus), func(c *card) bool { return c.absent })
	if len(present) == 0 {
		return
	}
	// A GPU that NVML counts but cannot identify may be any of the absent ones.
	allIdentified := len(present) == d.gpuCount
	isOtherMachine := len(added) == len(present)
	eachHasSuccessor := len(added) >= len(d.gpus)-len(present)

	d.gpus = slices.DeleteFunc(d.gpus, func(c *card) bool {
		slotIsTaken := c.PCI != "" && slices.ContainsFunc(added, func(other *card) bool { return other.PCI == c.PCI })
		isReplaced := slotIsTaken || allIdentified && (isOtherMachine || eachHasSuccessor)
		if !c.absent || !isReplaced && !slices.ContainsFunc(d.opts.Exclude, c.matches) {
			return false
		}
		d.opts.Log.Info("a GPU that is gone is forgotten", "gpu", c.UUID, "model", c.Model.Key, "replaced", isReplaced)
		delete(d.cards, c.UUID)
		d.host.Forgotten = append(d.host.Forgotten, c.UUID)
		return true
	})
	// Only the UUIDs that the configuration names need to be remembered.
	d.host.Forgotten = slices.DeleteFunc(d.host.Forgotten, func(id string) bool {
		c := &card{gpuRecord: gpuRecord{UUID: id}, absent: true}
		return d.cards[id] != nil || !slices.ContainsFunc(slices.Concat(d.opts.Adopt, d.opts.Exclude), c.matches)
	})
}
