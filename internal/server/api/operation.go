package api

import (
	"context"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

// op is an operation before it has a handler.
type op struct {
	id, method, path string
	summary          string
	description      string
	tag              string
	status           int    // of success; 0 = 200
	streams          string // content type of an answer that is a stream
	socket           bool   // it goes on as a WebSocket
	acts             bool   // it changes something although it is a GET
}

// register adds an operation to the API and its document.
func register[I, O any](s *server, o op, handle func(context.Context, *I) (*O, error)) {
	h := huma.Operation{
		OperationID: o.id, Method: o.method, Path: o.path, Summary: o.summary, Tags: []string{o.tag}, DefaultStatus: o.status,
		MaxBodyBytes: maxBody, BodyReadTimeout: bodyWithin,
	}
	h.Description = strings.TrimSpace(ruleOf(o.id).words() + " " + o.description)
	h.Middlewares = huma.Middlewares{permit(o.id, o.acts || o.method != get)}
	if o.streams != "" {
		h.Responses = map[string]*huma.Response{"200": {Description: "OK", Content: map[string]*huma.MediaType{o.streams: {Schema: &huma.Schema{Type: huma.TypeString}}}}}
	}
	if o.socket {
		h.DefaultStatus = http.StatusSwitchingProtocols
		h.Responses = map[string]*huma.Response{"101": {Description: "Switching Protocols"}}
	}
	huma.Register(s.api, h, func(ctx context.Context, in *I) (*O, error) {
		out, err := handle(ctx, in)
		if err != nil {
			return nil, s.problemOf(ctx, err)
		}
		return out, nil
	})
}

// answer is a body, and where it stands from now on when it was just made.
type answer[T any] struct {
	Location string `header:"Location" hidden:"true"`
	Body     T
}

func answerOf[T any](x T, err error) (*answer[T], error) {
	if err != nil {
		return nil, err
	}
	return &answer[T]{Body: x}, nil
}

// The inputs that others embed are exported because huma passes over what is not.

// PageQuery says which page of a list to send.
type PageQuery struct {
	Limit int    `query:"limit" minimum:"1" maximum:"1000" default:"100" doc:"Maximum items per page"`
	After string `query:"after" format:"cursor" maxLength:"256" doc:"The cursor next from the previous page"`
}

// NamesQuery says which page of a list to send that is in order of names.
type NamesQuery struct {
	Limit int    `query:"limit" minimum:"1" maximum:"1000" default:"100" doc:"Maximum items per page"`
	After string `query:"after" maxLength:"256" doc:"The cursor next from the previous page"`
}

// first is the number that a page begins with, for lists whose cursor is the number
// of the last item.
func (q PageQuery) first() uint64 {
	n, err := strconv.ParseUint(q.After, 10, 63)
	if err != nil { // The format cursor allows only a number or nothing.
		return 0
	}
	return n + 1
}

// pageOf cuts a page from items, of which there may be one more than the limit.
func pageOf[T any](items []T, limit int, cursor func(T) string) *answer[apitype.Page[T]] {
	out := &answer[apitype.Page[T]]{}
	out.Body.Items = items
	if items == nil {
		out.Body.Items = []T{}
	}
	if len(items) > limit {
		out.Body.Items = items[:limit]
		out.Body.Next = cursor(items[limit-1])
	}
	return out
}

// pageByIndex cuts a page from a whole list. The cursor is the index of the last item.
func pageByIndex[T any](all []T, q PageQuery) *answer[apitype.Page[T]] {
	last := q.first() + uint64(q.Limit) - 1
	return pageOf(skip(all, q.first()), q.Limit, func(T) string { return strconv.FormatUint(last, 10) })
}

// maxWait bounds a wait: some proxies cut what is silent for longer.
const maxWait = time.Minute

// WaitQuery asks to wait until something has changed.
type WaitQuery struct {
	Wait string `query:"wait" format:"span" maxLength:"32" example:"30s" doc:"Long poll: respond when the condition is met, or after this time (at most 1m) with the current state"`
}

func (q WaitQuery) duration() (time.Duration, error) {
	if q.Wait == "" {
		return 0, nil
	}
	d, err := work.ParseDuration(q.Wait)
	if err != nil || d < 0 {
		return 0, work.Errorf(work.CodeInvalid, "invalid wait %q: expected a duration such as 30s", q.Wait)
	}
	return min(d, maxWait), nil
}

// IDPath names a task, or the lease that it is.
type IDPath struct {
	ID uint64 `path:"id" minimum:"1" doc:"ID of the task"`
}

const (
	get  = http.MethodGet
	post = http.MethodPost
	put  = http.MethodPut
	del  = http.MethodDelete
)
