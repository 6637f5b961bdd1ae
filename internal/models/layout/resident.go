package layout

// ResidentReplicas returns how many replicas with GPUs of their own a model should have, given how many it has. That is
// 0 for a model whose load does not keep one busy. Both the kind and the count have hysteresis.
func ResidentReplicas(m Model, present int) int {
	threshold := promoteInFlight
	if present > 0 {
		threshold = demoteInFlight
	}
	if m.Parallel > 0 { // An engine with so few slots is full before it has that many requests.
		threshold *= min(maxUtilisation*float64(m.Parallel)/promoteInFlight, 1)
	}
	if m.Saturated == 0 && m.newReplica(m.Rate).batch < threshold {
		return 0
	}
	return max(m.replicasFor(replicaHeadroom), min(present, m.replicasFor(replicaHysteresis)), m.Saturated)
}
