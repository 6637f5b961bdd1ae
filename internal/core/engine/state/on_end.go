package state

// OnEndPending reports whether the task has ended and its on-end command is not yet submitted.
func (t *Task) OnEndPending() bool {
	return len(t.Spec.OnEnd) > 0 && t.HasEnded() && t.OnEndTask == 0
}

// WebhookPending reports whether the task has ended and its webhook has no outcome yet.
func (t *Task) WebhookPending() bool {
	return t.Spec.Webhook != "" && t.HasEnded() && !t.WebhookFinished
}

// trackEndHooks registers an ended task's pending on-end command and webhook.
func (ts *TaskStore) trackEndHooks(t *Task) {
	if t.OnEndPending() {
		ts.OnEndDue.add(t.ID)
	}
	if t.WebhookPending() {
		ts.Webhooks[t.ID] = true
	}
}

func (ts *TaskStore) applyWebhookFinished(f WebhookFinished) {
	t := ts.Tasks[f.Task]
	t.WebhookFinished = true
	t.WebhookErr = f.Err
	delete(ts.Webhooks, t.ID)
}

// onEndCount is 1 for a task that runs the on-end command of another task (OnEndOf), and otherwise 0.
func (t *Task) onEndCount() int {
	if t.OnEndOf == 0 {
		return 0
	}
	return 1
}
