package api

import (
	"bytes"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/core/work"
)

// Limits of a request's body. huma decodes and validates every value, also of a list that is too long, and each costs
// hundreds of bytes. So values are counted first, which allocates nothing.
const (
	maxBody       = 1 << 20 // bytes
	maxBodyValues = 25_000  // A task with all its lists full has about 18,000.
	maxBodyDepth  = 64      // Responses nest a stored value deeper still, and must stay readable.

	smallBody   = 32 << 10         // bytes; see limiter.awaitLargeBody
	bodyTimeout = 30 * time.Second // for reading it

	maxDiscarded = 16 << 20 // bytes beyond maxBody; many clients see a refusal only once they have sent everything
)

// limitBody returns a middleware that reads a request's body, and refuses it unless it is cheap to validate.
func (s *server) limitBody(maxValues int) func(huma.Context, func(huma.Context)) {
	return func(ctx huma.Context, next func(huma.Context)) {
		r, w := humago.Unwrap(ctx)
		declared := ctx.Operation().RequestBody
		if declared == nil || r.ContentLength == 0 {
			next(ctx)
			return
		}
		if r.ContentLength < 0 || r.ContentLength > smallBody {
			defer s.limits.awaitLargeBody(callerFrom(r.Context()), s.now())()
		}
		body, refusal := readBody(w, r)
		if content := declared.Content["application/json"]; refusal == nil && content != nil {
			refusal = s.checkShape(body, content.Schema, maxValues)
		}
		if refusal != nil {
			writeProblem(w, refusal)
			return
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		next(ctx)
	}
}

func readBody(w http.ResponseWriter, r *http.Request) ([]byte, *apitype.Problem) {
	_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(bodyTimeout)) // Only test recorders lack deadlines.
	body := bytes.NewBuffer(make([]byte, 0, min(r.ContentLength, maxBody)+bytes.MinRead))
	switch n, err := body.ReadFrom(io.LimitReader(r.Body, maxBody+1)); {
	case errors.Is(err, os.ErrDeadlineExceeded):
		return nil, invalidRequest(http.StatusRequestTimeout, fmt.Sprintf("the request's body did not arrive within %s", bodyTimeout))
	case err != nil:
		return nil, invalidRequest(http.StatusBadRequest, "cannot read the request's body: "+err.Error())
	case n > maxBody:
		_, _ = io.CopyN(io.Discard, r.Body, maxDiscarded) // The connection is closed if there is more.
		return nil, invalidRequest(http.StatusRequestEntityTooLarge,
			fmt.Sprintf("the request is larger than the limit of %d MiB: move long values into a file", maxBody>>20))
	}
	return body.Bytes(), nil
}

func invalidRequest(status int, detail string) *apitype.Problem {
	p := problem(work.CodeInvalid, detail)
	p.Status, p.Title = status, http.StatusText(status)
	return p
}

// checkShape refuses JSON that has too many values or levels. It leaves syntax errors to huma.
func (s *server) checkShape(body []byte, schema *huma.Schema, maxValues int) *apitype.Problem {
	d := jsontext.NewDecoder(bytes.NewBuffer(body), jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
	for values := 0; values <= maxValues; {
		container, position := d.StackIndex(d.StackDepth())
		token, err := d.ReadToken()
		if err != nil {
			return nil //nolint:nilerr // It has ended, or huma reports the error.
		}
		if d.StackDepth() > maxBodyDepth {
			return invalidRequest(http.StatusRequestEntityTooLarge, fmt.Sprintf("the request is nested deeper than the limit of %d levels", maxBodyDepth))
		}
		isName := container == '{' && position%2 == 0
		if !isName && token.Kind() != ']' {
			values++
		}
	}
	if fault, found := s.overlongList(schema, d.StackPointer()); found {
		p := invalidRequest(http.StatusUnprocessableEntity, "invalid request: "+fault.Where+" "+fault.Message)
		p.Errors = []apitype.Fault{fault}
		return p
	}
	return invalidRequest(http.StatusRequestEntityTooLarge,
		fmt.Sprintf("the request has more than the limit of %d JSON values: move long lists into a file", maxValues))
}

// overlongList finds a list on the path to a value that exceeds a limit of its own, which is the better one to name.
func (s *server) overlongList(schema *huma.Schema, path jsontext.Pointer) (_ apitype.Fault, found bool) {
	where := "body"
	for step := range path.Tokens() {
		if schema != nil && schema.Ref != "" {
			schema = s.api.OpenAPI().Components.Schemas.SchemaFromRef(schema.Ref)
		}
		if schema == nil {
			break
		}
		if index, _ := strconv.Atoi(step); schema.MaxItems != nil && index >= *schema.MaxItems {
			return apitype.Fault{Where: where, Message: fmt.Sprintf("expected array length <= %d", *schema.MaxItems)}, true
		}
		where, schema = where+"."+step, schema.Properties[step]
	}
	return apitype.Fault{}, false
}
