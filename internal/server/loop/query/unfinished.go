package query

// UnfinishedTasks returns the tasks of all tenants that have not ended, by ID. It costs a pass over the retained tasks.
func (r Reader) UnfinishedTasks() (tasks []TaskStatus) {
	st := r.lock()
	defer st.Unlock()
	for t := range st.TasksAfter(0) {
		if !t.HasEnded() {
			tasks = append(tasks, statusOf(t))
		}
	}
	return tasks
}
