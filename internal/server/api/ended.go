package api

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"slices"
	"strconv"
	"time"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop/query"
	"github.com/gpupool/gpupool/internal/server/retention"
	"github.com/gpupool/gpupool/internal/site/runner"
)

// This file serves what ended tasks have left on the server. Files that nobody has fetched outlive their task's record.

// cleanUpTimeout is how long a removal waits for tasks that have only just ended.
const cleanUpTimeout = 5 * time.Second

func (s *taskAPI) endedRoutes(g group) {
	register(g, op{
		id:      "list-ended-tasks",
		route:   "GET /v1/ended-tasks",
		summary: "List the ended tasks that have files on the server, with their sizes",
	}, s.listEnded)
	register(g, op{
		id:      "remove-tasks",
		route:   "POST /v1/ended-tasks/remove",
		summary: "Delete ended tasks, with their logs and working directories",
	}, s.removeEnded)
	register(g, op{
		id:      "confirm-fetch",
		route:   "POST /v1/tasks/{id}/files/fetched",
		summary: "Confirm that a download which began after the task's end is stored, so that its files can go with its record",
	}, s.confirmFetch)
}

// storedTask is taskStatus for a request for files or logs, which also finds a task whose files have outlived its record.
func (s *server) storedTask(ctx context.Context, id work.TaskID) (query.TaskStatus, error) {
	t, err := s.taskStatus(ctx, id)
	if err != nil && s.Loop.Status(id).Purged {
		if kept, found := s.keptTask(callerFrom(ctx), id, s.Files.ByTask()[id]); found {
			return kept, nil
		}
	}
	return t, err
}

// keptTask describes a purged task by its files, if the caller may see it.
func (s *server) keptTask(c caller, id work.TaskID, attempts retention.Attempts) (_ query.TaskStatus, found bool) {
	owner, isKept := s.Files.OwnerOf(attempts)
	scope := c.scope()
	isPredecessors := id <= s.Loop.Auth().TenantsBegan[owner.Tenant] // A removed tenant had the same name.
	if !isKept || !scope.All && (!scope.Includes(owner.Tenant) || isPredecessors || scope.OnlyTask != 0) {
		return query.TaskStatus{}, false
	}
	spec := &work.Spec{Tenant: owner.Tenant, User: owner.User, Name: owner.Name}
	for _, attempt := range attempts {
		spec.Request.Members = max(spec.Request.Members, attempt.Member+1)
	}
	return query.TaskStatus{ID: id, Spec: spec, Purged: true, HasRun: true, ProcessEpoch: attempts[len(attempts)-1].Epoch}, true
}

// endedTasks lists, by ID, the ended tasks whose files the caller may read.
func (s *server) endedTasks(c caller, files map[work.TaskID]retention.Attempts) []query.TaskStatus {
	tasks := s.Loop.EndedTasks(c.scope())
	hasRecord := map[work.TaskID]bool{}
	for _, t := range tasks {
		hasRecord[t.ID] = true
	}
	for id, attempts := range files { // map order is irrelevant: they are sorted below
		if hasRecord[id] || !s.Loop.Status(id).Purged {
			continue
		}
		if t, found := s.keptTask(c, id, attempts); found {
			tasks = append(tasks, t)
		}
	}
	slices.SortFunc(tasks, func(a, b query.TaskStatus) int { return cmp.Compare(a.ID, b.ID) })
	return slices.DeleteFunc(tasks, func(t query.TaskStatus) bool { return s.checkTaskAccess(c, t) != nil })
}

func (s *taskAPI) listEnded(ctx context.Context, in *PageQuery) (*response[apitype.Page[apitype.EndedTask]], error) {
	files := s.Files.ByTask()
	var items []apitype.EndedTask
	for _, t := range s.endedTasks(callerFrom(ctx), files) {
		if uint64(t.ID) < in.first() || files[t.ID] == nil || len(items) > in.Limit {
			continue
		}
		items = append(items, apitype.EndedTask{
			ID:     uint64(t.ID),
			Tenant: t.Spec.Tenant,
			Name:   t.Spec.Name,
			State:  string(t.State),
			Bytes:  s.Files.Size(ctx, files[t.ID]),
		})
	}
	return pageOf(items, in.Limit, func(t apitype.EndedTask) string { return strconv.FormatUint(t.ID, 10) }), ctx.Err()
}

func (s *taskAPI) removeEnded(ctx context.Context, in *struct{ Body apitype.Removal }) (*response[apitype.Removed], error) {
	files := s.Files.ByTask()
	tasks, err := s.selectEnded(ctx, in.Body, s.endedTasks(callerFrom(ctx), files))
	if err != nil {
		return nil, err
	}
	residents := s.Files.Residents()
	for _, t := range tasks {
		if resident := residents[t.ID]; resident != 0 {
			return nil, work.Conflictf("task %d has not ended, and runs in the working directory of task %d, so nothing was removed", resident, t.ID)
		}
	}
	cleanUp, cancel := context.WithTimeout(ctx, cleanUpTimeout)
	defer cancel()
	var out apitype.Removed
	var removed []work.TaskID
	for _, t := range tasks {
		if t.HoldsResources { // If it still does afterwards, only its record stays.
			_ = s.waitWhile(cleanUp, t.ID, func(t query.TaskStatus) bool { return t.HoldsResources })
		}
		out.Bytes += s.Files.Size(ctx, files[t.ID])
		if err = s.Files.Remove(cleanUp, files[t.ID]); err != nil {
			break
		}
		removed = append(removed, t.ID)
	}
	// The files go first, so that a full disk has room for the record of this.
	if _, applyErr := s.Loop.Apply(context.WithoutCancel(ctx), engine.RemoveTasks{Tasks: removed}); err != nil || applyErr != nil {
		return nil, cmp.Or(err, applyErr)
	}
	for _, id := range removed {
		if out.Tasks++; !s.Loop.Status(id).Purged {
			out.StillListed++
		}
	}
	return respond(out, nil)
}

// selectEnded returns those of the ended tasks that a removal names, or says why one of them cannot be removed.
func (s *server) selectEnded(ctx context.Context, r apitype.Removal, ended []query.TaskStatus) (selected []query.TaskStatus, err error) {
	position := func(id uint64) (int, bool) {
		return slices.BinarySearchFunc(ended, id, func(t query.TaskStatus, id uint64) int { return cmp.Compare(uint64(t.ID), id) })
	}
	slices.SortFunc(r.Tasks, func(a, b apitype.IDRange) int { return cmp.Compare(a.First, b.First) })
	next := 0 // Ranges may overlap.
	for _, ids := range r.Tasks {
		i, _ := position(ids.First)
		end, hasLast := position(cmp.Or(ids.Last, ids.First))
		if hasLast {
			end++
		}
		if i >= end {
			return nil, s.whyNotRemovable(ctx, ids)
		}
		if err := s.checkRange(ctx, ids, ended[i:end]); err != nil {
			return nil, err
		}
		for next = max(next, i); next < end; next++ {
			selected = append(selected, ended[next])
		}
	}
	return selected, nil
}

// checkRange refuses an admin's range that may cover a colleague's tasks by accident. Another tenant's range must also
// begin and end with its tasks, because those that the admin meant may be unfinished, or gone already.
func (s *server) checkRange(ctx context.Context, ids apitype.IDRange, ended []query.TaskStatus) error {
	var tenants []string
	for _, t := range ended {
		if t.Spec.Tenant != work.ModelsTenant && !slices.Contains(tenants, t.Spec.Tenant) {
			tenants = append(tenants, t.Spec.Tenant)
		}
	}
	c := callerFrom(ctx)
	switch {
	case len(tenants) > 1:
		return work.Conflictf("expected one tenant's tasks in %d-%d, got those of %s and %s, so nothing was removed: "+
			"give IDs, which gpupool task remove lists", ids.First, ids.Last, tenants[0], tenants[1])
	case len(tenants) == 0 || ids.Last <= ids.First || tenants[0] == cmp.Or(c.Tenant, c.DefaultTenant, DefaultTenant):
		return nil
	}
	for _, id := range []uint64{ids.First, ids.Last} {
		if t, err := s.storedTask(ctx, work.TaskID(id)); err != nil || t.Spec.Tenant != tenants[0] {
			return work.Conflictf("the ended tasks in %d-%d belong to %s, so nothing was removed: "+
				"to remove them, begin and end the range with tasks of that tenant", ids.First, ids.Last, tenants[0])
		}
	}
	return nil
}

func (s *server) whyNotRemovable(ctx context.Context, ids apitype.IDRange) error {
	if ids.Last != 0 && ids.Last != ids.First {
		return work.NotFoundf("none of your ended tasks has an ID from %d to %d: nothing was removed", ids.First, ids.Last)
	}
	t, err := s.storedTask(ctx, work.TaskID(ids.First))
	if err != nil {
		return err
	}
	return cmp.Or[error](s.checkTaskAccess(callerFrom(ctx), t),
		work.Conflictf("task %d has not ended, so nothing was removed: gpupool cancel --wait %[1]d ends it", t.ID))
}

func (s *taskAPI) confirmFetch(ctx context.Context, in *filesQuery) (*struct{}, error) {
	t, err := s.taskWithFiles(ctx, in.ID)
	if err != nil {
		return nil, err
	}
	if !t.HasEnded() {
		return nil, work.Conflictf("task %d has not ended, and may write more files", t.ID)
	}
	err = s.Files.MarkFetched(runner.ID{Task: uint64(t.ID), Epoch: t.ProcessEpoch, Member: in.Member})
	if errors.Is(err, fs.ErrNotExist) {
		err = nil // It has no files to keep.
	}
	return nil, err
}

// taskWithFiles returns a task whose files the caller may read.
func (s *server) taskWithFiles(ctx context.Context, id work.TaskID) (query.TaskStatus, error) {
	t, err := s.storedTask(ctx, id)
	if err != nil {
		return t, err
	}
	return t, s.checkTaskAccess(callerFrom(ctx), t)
}

// filesQuery names the working directory of a gang member.
type filesQuery struct {
	IDPath
	Member int `query:"member" minimum:"0" doc:"Index of the gang member"`
}
