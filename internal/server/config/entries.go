package config

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/input"
)

// Each entry of a list is decoded and checked alone, so that a bad one stops nothing else.

// Refusal is an entry of a list that cannot be used. The server keeps what it has stored under that name.
type Refusal struct {
	List string // such as tenants
	Name string // empty if it cannot be read, so that any stored entry may be meant
	Err  error

	Member string // of a team, if its guarantee was the cause
}

// Refusals are the refused entries of a file.
type Refusals []Refusal

// In returns the errors of one list by the entries' names.
func (all Refusals) In(list string) map[string]error {
	errs := map[string]error{}
	for _, r := range slices.Backward(all) { // The first error of a name wins.
		if r.List == list {
			errs[r.Name] = r.Err
		}
	}
	return errs
}

// Err joins the errors. It is nil if nothing was refused.
func (all Refusals) Err() error {
	var lines []string
	for _, r := range all {
		lines = append(lines, r.Err.Error())
	}
	if len(lines) == 0 {
		return nil
	}
	return &Error{Msg: strings.Join(lines, "\n")}
}

// entryLists returns the paths of the lists whose entries stand alone.
func entryLists() []string {
	return []string{"pools", "models", "tenants", "teams", "kubernetes.neighbours", "slurm.partitions", "slurm.gpu_types", "slurm.constraints"}
}

// lookup is like Find, but returns a null node if the path, which has only keys, is absent.
func lookup(n *input.Node, path string) *input.Node {
	for key := range strings.SplitSeq(path, ".") {
		child := n.Find(key)
		if child == n {
			return &input.Node{Null: true}
		}
		n = child
	}
	return n
}

// decodeSections decodes all but the entries of entryLists.
func decodeSections(root *input.Node, c *Config) error {
	for _, path := range entryLists() {
		list := lookup(root, path)
		items := list.Items
		list.Items = nil
		defer func() { list.Items = items }() //nolint:gocritic // They are hidden until Decode has returned.
	}
	return root.Decode(c)
}

// decodeEntries fills in the lists with their valid entries, and Refused with the others.
func (c *Config) decodeEntries(root *input.Node) {
	pools := map[string]bool{}
	for _, item := range lookup(root, "pools").Items {
		pools[nameOf(item)] = true
	}
	c.Pools = validEntries(c, root, "pools", c.poolChecker(pools))
	if len(pools) == 0 {
		pools[DefaultPool] = true
	}
	c.Models = validEntries(c, root, "models", modelChecker())
	c.Tenants = validEntries(c, root, "tenants", c.tenantChecker())
	c.Teams = validEntries(c, root, "teams", c.teamChecker(root))
	c.Kubernetes.Neighbours = validEntries(c, root, "kubernetes.neighbours", neighbourChecker())
	checkAlias := func(key string, alias *apitype.SlurmAlias) error { return checkSlurmAlias(key+".", *alias, pools) }
	c.Slurm.Partitions = validEntries(c, root, "slurm.partitions", checkAlias)
	c.Slurm.GPUTypes = validEntries(c, root, "slurm.gpu_types", checkAlias)
	c.Slurm.Constraints = validEntries(c, root, "slurm.constraints", checkAlias)
}

// validEntries returns the entries of a list that check accepts. check may complete an entry, and gets its path.
func validEntries[T any](c *Config, root *input.Node, list string, check func(key string, entry *T) error) (valid []T) {
	for i, item := range lookup(root, list).Items {
		var entry T
		key := fmt.Sprintf("%s[%d]", list, i)
		err := item.DecodeKey(key, &entry)
		if err == nil {
			err = locate(root, check(key, &entry))
		}
		if err != nil {
			c.Refused = append(c.Refused, Refusal{List: list, Name: nameOf(item), Err: err})
		} else {
			valid = append(valid, entry)
		}
	}
	return valid
}

func nameOf(entry *input.Node) string {
	if name := lookup(entry, "name"); !name.Null {
		return name.Text
	}
	return ""
}

// locate adds the file and the line to an error about a key.
func locate(root *input.Node, err error) error {
	if invalid, ok := errors.AsType[*Error](err); ok {
		return &Error{Msg: root.Find(invalid.key).Errorf("%s", invalid).Error()}
	}
	return err
}
