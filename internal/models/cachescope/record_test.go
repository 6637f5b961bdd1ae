package cachescope

import (
	"strings"
	"testing"

	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestTemplatesOfTwoLaunchesAreKept(t *testing.T) {
	long := strings.Repeat("{{ messages }}", 20_000)
	s := Record{}.WithTemplate("a", "first").WithTemplate("b", long).WithTemplate("c", "third").WithTemplate("c", "")
	unittest.Equal(t, "the oldest is known", s.KnowsTemplate("a"), false)
	unittest.Equal(t, "a long one", s.Template("b") == long, true)
	unittest.Equal(t, "one that has failed", s.CannotMark("c"), true)
}
