package cost

import "cmp"

const (
	// sleepersPerGPU is how many engines' residue fits in the third of an 80 GiB GPU that the scheduler allows for it.
	sleepersPerGPU = 14
	// unknownWeightsMiB stands for weights whose files have not been read: they may fill such a GPU.
	unknownWeightsMiB = 80 << 10
)

// HostMiBPerGPU is the host memory that a GPU full of sleeping engines of this size needs. It does not depend on the
// number of models, because a pod's limit is fixed and models are added later.
func (m Model) HostMiBPerGPU() int64 {
	return sleepersPerGPU * (m.ProcessMiB() + cmp.Or(m.WeightsMiB/int64(max(m.Devices, 1)), unknownWeightsMiB))
}
