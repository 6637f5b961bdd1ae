package fake

// Board returns the GPU with a UUID, or nil.
func (h *Hardware) Board(id string) *Board { return h.boards[id] }
