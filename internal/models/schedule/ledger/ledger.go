// Package ledger accounts for the memory of a GPU or a host. Totals change only through claims, so policies can read a
// ledger but not correct it. No operation depends on the number of engines.
package ledger

// Ledger is the total of the claims on some memory.
type Ledger struct{ now, soon int64 }

// Free returns what the claims leave of a capacity: now, and once the changes under way are complete.
func (l *Ledger) Free(capacityMiB int64) (now, soon int64) {
	return capacityMiB - l.now, capacityMiB - l.soon
}

// Claim is the memory that one engine holds, in each of the ledgers that it has joined.
type Claim struct {
	now, soon int64
	ledgers   []*Ledger
}

// Join enters the claim in a ledger.
func (c *Claim) Join(l *Ledger) {
	c.ledgers = append(c.ledgers, l)
	l.now += c.now
	l.soon += c.soon
}

// Set changes what the engine holds now, and what it will hold after its present change.
func (c *Claim) Set(now, soon int64) {
	for _, l := range c.ledgers {
		l.now += now - c.now
		l.soon += soon - c.soon
	}
	c.now, c.soon = now, soon
}

// MiB is what the engine holds. During a change, that is the larger of the two states.
func (c *Claim) MiB() int64 { return c.now }

// TargetMiB is what it will hold after its present change.
func (c *Claim) TargetMiB() int64 { return c.soon }
