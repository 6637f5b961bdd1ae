package models

import (
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/internal/cli/cmdenv"
)

func (a *app) modelRemove() *cobra.Command {
	var withFiles, yes bool
	c := a.RemoveNamed("model", "NAME", "Remove a model; its running requests finish", func(api *client.Client, ctx context.Context, name string) error {
		if yes && !withFiles {
			return cmdenv.Usagef("--yes confirms --files: give both, or neither")
		}
		all, err := findDownloads(ctx, api)
		if err != nil && withFiles {
			return err
		}
		doomed, kept := downloadsOf(name, all)
		if withFiles {
			a.PrintErrf("%s", kept)
			if err := a.confirmDeletion(ctx, doomed, yes); err != nil {
				return err
			}
		}
		if err := api.DeleteModel(ctx, name); err != nil {
			return err
		}
		return a.disposeOf(ctx, api, doomed, withFiles)
	})
	c.Long = `Removes a model. Its files stay, unless --files is given. That deletes what gpupool downloaded for
any of its revisions and no other model needs, and never files that you put on the disk.`
	c.Flags().BoolVar(&withFiles, "files", false, "also delete its downloads")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "delete without asking")
	return c
}

// downloadsOf returns the downloads that can go with a model, and a note on each of its others.
func downloadsOf(model string, all []download) (doomed []download, kept string) {
	for _, d := range all {
		others := slices.DeleteFunc(slices.Clone(d.UsedBy), func(u downloadUse) bool { return u.Model == model })
		if len(others) == len(d.UsedBy) {
			continue
		}
		d.UsedBy = others
		if why := d.whyKept(); why != "" {
			kept += fmt.Sprintf("note: %s is kept: %s\n", d, why)
		} else {
			doomed = append(doomed, d)
		}
	}
	return doomed, kept
}

// disposeOf deletes the downloads of a removed model, or says how to.
func (a *app) disposeOf(ctx context.Context, api *client.Client, unused []download, deletes bool) error {
	var bytes int64
	var err error
	if deletes {
		bytes, err = deleteDownloads(ctx, api, unused)
		a.PrintErrln("freed", formatBytes(bytes))
		if err != nil {
			return fmt.Errorf("the model is removed, but %w", err)
		}
		return nil
	}
	for _, d := range unused {
		bytes += d.OwnBytes
	}
	if unused != nil {
		a.PrintErrf("note: its downloads remain (%s): gpupool models files --prune deletes them\n", formatBytes(bytes))
	}
	return nil
}
