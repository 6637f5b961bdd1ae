package commands

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/gpupool/gpupool/internal/slurm/stepd"
)

// Install creates symlinks to this binary in dir, named sbatch, srun and so on, and returns their paths. It changes
// nothing if dir or PATH has another program of such a name, because a link would replace or hide a real Slurm.
func Install(dir string) ([]string, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	var links []string
	for _, command := range Commands() {
		for _, other := range append([]string{dir}, filepath.SplitList(os.Getenv("PATH"))...) {
			path := filepath.Join(other, command.Name)
			if _, err := os.Lstat(path); err == nil && !stepd.IsOwnLink(path, self) { //nolint:gosec // the user's own PATH
				return nil, fmt.Errorf("%s exists and is not a link to gpupool, so nothing was installed: beside a real Slurm, use gpupool slurm %s",
					path, command.Name)
			}
		}
		links = append(links, filepath.Join(dir, command.Name))
	}
	if err := os.MkdirAll(dir, 0o755); err != nil { //nolint:gosec // the commands are for all users
		return nil, err
	}
	for _, link := range links {
		if err := os.Remove(link); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		if err := os.Symlink(self, link); err != nil {
			return nil, fmt.Errorf("%w: use sudo, or name a directory of your own such as ~/.local/bin", err)
		}
	}
	return links, nil
}

// Remove deletes the links that Install made in dir, and returns them.
func Remove(dir string) ([]string, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	removed := []string{}
	for _, command := range Commands() {
		if link := filepath.Join(dir, command.Name); stepd.IsOwnLink(link, self) {
			if err := os.Remove(link); err != nil {
				return removed, err
			}
			removed = append(removed, link)
		}
	}
	return removed, nil
}
