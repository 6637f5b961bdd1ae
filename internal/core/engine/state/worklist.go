package state

// worklist holds follow-up work. Stores add items while they apply state changes, and a policy drains them later in the
// same Engine.Step.
type worklist[T any] struct{ Items []T }

func (w *worklist[T]) add(items ...T) { w.Items = append(w.Items, items...) }

// Drain yields the items in order, including those added meanwhile, and leaves the list empty.
func (w *worklist[T]) Drain(yield func(T) bool) {
	for i := 0; i < len(w.Items); i++ {
		if !yield(w.Items[i]) {
			break
		}
	}
	w.Reset()
}

// Reset empties the list, and keeps its memory.
func (w *worklist[T]) Reset() {
	clear(w.Items)
	w.Items = w.Items[:0]
}
