package query

// HasTasks reports whether a tenant has a task, ended or not. It costs up to a pass over the retained tasks.
func (r Reader) HasTasks(tenant string) bool {
	st := r.lock()
	defer st.Unlock()
	for t := range st.TasksBefore(st.LastTask() + 1) {
		if t.Tenant() == tenant {
			return true
		}
	}
	return false
}
