package apitype

// RerunSpec holds the options of a rerun. The zero value is valid.
type RerunSpec struct {
	Shell *Shell `json:"shell,omitempty" doc:"Used only if the directory and environment that the task was submitted with are no longer stored"`
}

// Rerun is the result of submitting ended tasks again.
type Rerun struct {
	Task     Task     `json:"task" doc:"The new task, or the first of the new array"`
	Of       []uint64 `json:"of" nullable:"false" doc:"The ended tasks, in the order of the new ones"`
	Left     int      `json:"left,omitempty" doc:"Failed and expired tasks of the array that did not fit into this rerun; call again for them"`
	NewShell bool     `json:"new_shell,omitempty" doc:"The new tasks use the shell of this request"`
}
