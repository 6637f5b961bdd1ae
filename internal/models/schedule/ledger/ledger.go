// Package ledger accounts for the memory of a GPU or a host. Totals change only through holdings, so policies can read a
// ledger but not correct it. No operation depends on the number of engines.
package ledger

// Ledger is the total of the holdings on some memory.
type Ledger struct{ now, soon int64 }

// Free returns what the holdings leave of a capacity: now, and once the changes under way are complete.
func (l *Ledger) Free(capacityMiB int64) (now, soon int64) {
	return capacityMiB - l.now, capacityMiB - l.soon
}

// Holding is the memory that one engine holds, in each of the ledgers that it has joined.
type Holding struct {
	now, soon int64
	ledgers   []*Ledger
}

// Join enters the holding in a ledger.
func (h *Holding) Join(l *Ledger) {
	h.ledgers = append(h.ledgers, l)
	l.now += h.now
	l.soon += h.soon
}

// Set changes what the engine holds now, and what it will hold after its present change.
func (h *Holding) Set(now, soon int64) {
	for _, l := range h.ledgers {
		l.now += now - h.now
		l.soon += soon - h.soon
	}
	h.now, h.soon = now, soon
}

// MiB is what the engine holds. During a change, that is the larger of the two states.
func (h *Holding) MiB() int64 { return h.now }

// TargetMiB is what it will hold after its present change.
func (h *Holding) TargetMiB() int64 { return h.soon }
