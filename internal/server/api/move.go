package api

import (
	"context"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/engine"
	"github.com/gpupool/gpupool/internal/core/work"
	"github.com/gpupool/gpupool/internal/server/loop/query"
	"github.com/gpupool/gpupool/internal/slurm/gputype"
)

// planMove resolves the kind and the partition of a change. It returns nil if that has neither.
func (s *taskAPI) planMove(ctx context.Context, id work.TaskID, change apitype.TaskChange) (*engine.Move, error) {
	if change.Kind == "" && change.Partition == "" {
		return nil, nil //nolint:nilnil // nil is the engine's word for no move
	}
	found := s.Loop.Tasks(scopeOf(ctx), query.TaskFilter{ID: []uint64{uint64(id)}, Brief: true}, 0, 1)
	if len(found) == 0 || found[0].ID != uint64(id) {
		return &engine.Move{}, nil // The access check that follows words the refusal.
	}
	t := found[0]
	move := &engine.Move{Pool: t.Pool, NamesKind: change.Kind != ""}
	if gputype.IsSlurmJob(t) { // Slurm's commands show what was asked for last.
		move.Labels = map[string]string{gputype.PartitionLabel: change.Partition, gputype.KindLabel: change.Kind}
	}
	if change.Partition != "" {
		choice, err := choosePartition(s.site(), change.Partition)
		if err != nil {
			return nil, err
		}
		move.Pool, move.Kinds = choice.Pool, choice.Models
	}

	inPool := s.Loop.Kinds(move.Pool)
	isOutside := func(kind string) bool { return !slices.Contains(move.Kinds, kind) }
	switch named := work.Kinds(change.Kind, inPool); {
	case slices.Contains(strings.Split(change.Kind, "|"), "") && change.Kind != "":
		return nil, work.Invalidf("kind %q names an empty model: write for example A100 or A100|4090", change.Kind)
	case named != nil && move.Kinds == nil:
		move.Kinds = named
	case named != nil:
		if named = slices.DeleteFunc(named, isOutside); len(named) == 0 {
			return nil, work.Errorf(work.CodeImpossible, "partition %s has only %s, and the task asks for %s: name a kind and a partition that agree",
				change.Partition, strings.Join(move.Kinds, " and "), change.Kind)
		}
		move.Kinds = named
	case move.Kinds == nil && move.Pool != t.Pool && move.Labels == nil: // It keeps those of its kinds that the new pool has.
		move.Kinds = slices.DeleteFunc(inPool, func(kind string) bool { return !slices.Contains(t.Kinds, kind) })
	}
	return move, nil
}

// choosePartition resolves a list of partitions. Unlike a job script from another site, it must have only known names.
func choosePartition(site apitype.SlurmSite, list string) (gputype.Choice, error) {
	choices, unknown := gputype.Choose(site, list)
	switch {
	case unknown != nil || choices == nil:
		known := slices.Clone(site.Pools)
		for _, p := range gputype.PartitionsOf(site) {
			known = append(known, p.Name)
		}
		return gputype.Choice{}, work.Invalidf("invalid partition name in %q: expected one of %s", list, strings.Join(known, ", "))
	case len(choices) > 1:
		return gputype.Choice{}, work.Invalidf("the partitions %s are in different pools, and a task is queued in one: name those of one pool", list)
	}
	return choices[0], choices[0].Check()
}
