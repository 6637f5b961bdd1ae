package work

import (
	"cmp"
	"fmt"
	"slices"
	"sort"
	"strconv"
	"strings"
)

// Limits on one submission.
const (
	MaxArraySize    = 10_000 // tasks of one array
	MaxDependencies = 1_000  // dependencies of one task

	maxArrayText = 1024 // length of an array expression in bytes
)

// Array is a job array: one task for each index First, First+Step, … up to Last. At most Limit of them run at
// once; 0 means no limit.
type Array struct {
	First int `json:"first"`
	Last  int `json:"last"`
	Step  int `json:"step,omitempty"` // 0 = 1
	Limit int `json:"limit,omitempty"`

	// List holds the indices when they are not evenly spaced, as ascending ranges: "1-3,7".
	// First and Last are then its ends and Step is 0.
	List string `json:"list,omitempty"`
}

// ranges yields the first and last index of each range of List.
func (a Array) ranges(yield func(first, last int) bool) {
	for part := range strings.SplitSeq(a.List, ",") {
		if r, ok := parseRange(part); !ok || !yield(r.First, r.Last) {
			return
		}
	}
}

// Size is the number of indices.
func (a Array) Size() int {
	if a.List == "" {
		return (a.Last-a.First)/max(a.Step, 1) + 1
	}
	n := 0
	for first, last := range a.ranges {
		n += last - first + 1
	}
	return n
}

// Index is the i-th index, from 0.
func (a Array) Index(i int) int {
	if a.List == "" {
		return a.First + i*max(a.Step, 1)
	}
	for first, last := range a.ranges {
		if first+i <= last {
			return first + i
		}
		i -= last - first + 1
	}
	return a.Last + 1 + i // The position is past the end.
}

// Position is the inverse of Index. It reports whether the array has that index.
func (a Array) Position(index int) (int, bool) {
	return sort.Find(a.Size(), func(i int) int { return cmp.Compare(index, a.Index(i)) })
}

// Validate checks an array.
func (a Array) Validate() error {
	switch {
	case a.First < 0 || a.Last < a.First || a.Step < 0 || a.Limit < 0:
		return Invalidf("array %s is not understood: expected FIRST-LAST, such as 0-99, 0-98:2 for every second, 0-99%%10 for ten at once", a)
	case a.Size() > MaxArraySize:
		return Invalidf("array %s has %d tasks: expected at most %d", a, a.Size(), MaxArraySize)
	}
	return nil
}

func (a Array) String() string {
	s := cmp.Or(a.List, fmt.Sprintf("%d-%d", a.First, a.Last))
	if a.Step > 1 {
		s += ":" + strconv.Itoa(a.Step)
	}
	if a.Limit > 0 {
		s += "%" + strconv.Itoa(a.Limit)
	}
	return s
}

// ParseArray reads an array as Slurm writes it: indices and ranges FIRST-LAST[:STEP] with commas
// between them, then an optional %LIMIT.
func ParseArray(s string) (Array, error) {
	if len(s) > maxArrayText {
		return Array{}, Invalidf("the array is written in %d bytes: expected at most %d; use ranges, or several arrays",
			len(s), maxArrayText)
	}
	errSyntax := Invalidf("array %q is not understood: expected FIRST-LAST, such as 0-99, 0-98:2 for every second, "+
		"0-99%%10 for ten at once, or a list such as 1,3,8-10", s)
	list, limitText, limited := strings.Cut(s, "%")
	limit, err := strconv.ParseUint(limitText, 10, 31)
	if limited && (err != nil || limit == 0) {
		return Array{}, errSyntax
	}
	var a Array
	var indices []int
	for part := range strings.SplitSeq(list, ",") {
		var ok bool
		if a, ok = parseRange(strings.TrimSpace(part)); !ok {
			return a, errSyntax
		}
		if err := a.Validate(); err != nil {
			return a, err
		}
		for i := range a.Size() {
			indices = append(indices, a.Index(i))
		}
	}
	// A single range is already in a. Several ranges are merged through their indices.
	if strings.Contains(list, ",") {
		slices.Sort(indices)
		a = arrayOfIndices(slices.Compact(indices))
	}
	a.Limit = int(limit)
	if len(a.String()) > maxArrayText {
		return a, Invalidf("array %q has too many separate indices: submit each range with a step as an array of its own", s)
	}
	return a, a.Validate()
}

// parseRange reads FIRST[-LAST][:STEP].
func parseRange(s string) (a Array, ok bool) {
	rest, step, stepped := strings.Cut(s, ":")
	first, last, ranged := strings.Cut(rest, "-")
	if !ranged {
		last = first
	}
	if !stepped {
		step = "0"
	}
	from, err1 := strconv.ParseUint(first, 10, 31)
	to, err2 := strconv.ParseUint(last, 10, 31)
	by, err3 := strconv.ParseUint(step, 10, 31)
	validStep := !stepped || by > 0
	return Array{First: int(from), Last: int(to), Step: int(by)}, cmp.Or(err1, err2, err3) == nil && validStep
}

// arrayOfIndices returns the array of ascending indices, without a List if they are evenly spaced.
func arrayOfIndices(indices []int) Array {
	a := Array{First: indices[0], Last: indices[len(indices)-1]}
	ranges := FormatRanges(indices)
	// Assume that the first gap is the step, and fall back to a List if any index disagrees.
	if len(ranges) > 1 {
		a.Step = indices[1] - indices[0]
	}
	for i, index := range indices {
		if index != a.Index(i) {
			a.Step = 0
			a.List = strings.Join(ranges, ",")
			break
		}
	}
	return a
}

// FormatRanges writes ascending numbers as ranges: 1, 2, 3 and 7 become "1-3" and "7".
func FormatRanges(sorted []int) (ranges []string) {
	for i, n := range sorted {
		switch {
		case i == 0 || n != sorted[i-1]+1: // n starts a range.
			ranges = append(ranges, strconv.Itoa(n))
		case i == len(sorted)-1 || sorted[i+1] != n+1: // n ends a range.
			ranges[len(ranges)-1] += "-" + strconv.Itoa(n)
		}
	}
	return ranges
}
