package api

import (
	"encoding/json"
	"strconv"
	"strings"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/server/events"
	"github.com/gpupool/gpupool/internal/server/loop/query"
)

// maxPageBytes bounds the JSON of a page, because a count does not: one task can have a command of a megabyte.
const maxPageBytes = 4 << 20

// PageQuery selects a page of a list with a numeric cursor.
type PageQuery struct {
	Limit int    `query:"limit" minimum:"1" maximum:"1000" default:"100" doc:"Maximum items per page; a page has fewer if they exceed 4 MiB"`
	After string `query:"after" format:"cursor" maxLength:"256" doc:"The cursor next from the previous page"`
}

// NamesQuery selects a page of a list whose cursor is a name.
type NamesQuery struct {
	Limit int    `query:"limit" minimum:"1" maximum:"1000" default:"100" doc:"Maximum items per page; a page has fewer if they exceed 4 MiB"`
	After string `query:"after" maxLength:"256" doc:"The cursor next from the previous page"`
}

// first returns the number of the page's first item. The cursor is the number of the previous item.
func (q PageQuery) first() uint64 {
	n, err := strconv.ParseUint(q.After, 10, 63)
	if err != nil { // After is empty; schema validation rejects any other non-number.
		return 0
	}
	return n + 1
}

// pageLength returns how many of the items a page takes: at most limit, and at least one, however large that is.
func pageLength[T any](items []T, limit int) int {
	var size byteCounter
	enc := json.NewEncoder(&size)
	for i := range items[:min(len(items), limit)] {
		_ = enc.Encode(&items[i]) // Encoding the response reports the same error.
		if size > maxPageBytes {
			return max(i, 1)
		}
	}
	return min(len(items), limit)
}

type byteCounter int

func (c *byteCounter) Write(b []byte) (int, error) {
	*c += byteCounter(len(b))
	return len(b), nil
}

// pageOf returns the items that fit on a page, with a cursor if there are more.
func pageOf[T any](items []T, limit int, cursor func(T) string) *response[apitype.Page[T]] {
	return firstItems(items, pageLength(items, limit), cursor)
}

// firstItems returns a page of up to n items. cursor is called with the last one.
func firstItems[T any](items []T, n int, cursor func(T) string) *response[apitype.Page[T]] {
	out := &response[apitype.Page[T]]{}
	out.Body.Items = items
	if items == nil {
		out.Body.Items = []T{}
	}
	if len(items) > n {
		out.Body.Items = items[:n]
		out.Body.Next = cursor(items[n-1])
	}
	return out
}

// pageByIndex returns a page of a complete list. The cursor is the index of the last item.
func pageByIndex[T any](all []T, q PageQuery) *response[apitype.Page[T]] {
	items := query.Skip(all, q.first())
	n := pageLength(items, q.Limit)
	return firstItems(items, n, func(T) string { return strconv.FormatUint(q.first()+uint64(n)-1, 10) })
}

// PreferHeader lets a client that shows tasks in a table do without their long values (RFC 7240).
type PreferHeader struct {
	Prefer string `header:"Prefer" doc:"return=minimal: shorten a task's commands to 4 KiB and its labels to 1 KiB, ending in …, and omit its volumes"`
}

// shorten applies the client's preference to a task.
func (h PreferHeader) shorten(t *apitype.Task) {
	if strings.Contains(h.Prefer, apitype.PreferShortTasks) {
		t.Command, t.OnEnd = events.ShortCommand(t.Command), events.ShortCommand(t.OnEnd)
		t.Labels = events.ShortLabels(t.Labels)
		t.Volumes, t.EarlierAttempts = nil, nil
	}
}
