package hostcheck

import (
	"errors"
	"testing"

	"github.com/gpupool/gpupool/internal/cli/doctor"
	"github.com/gpupool/gpupool/internal/journal/redis"
	"github.com/gpupool/gpupool/internal/journal/redis/redistest"
	"github.com/gpupool/gpupool/internal/server/config"
	"github.com/gpupool/gpupool/internal/site/unittest"
)

func TestForgetfulRedisFailsUnlessAccepted(t *testing.T) {
	ctx, c := t.Context(), config.Journal{URL: redistest.Start(t, "appendonly", "no").URL()}
	expectFailure := func(what string, tolerated bool) {
		t.Helper()
		_, _, err := redisCheck(c)(ctx)
		unfit, _ := errors.AsType[doctor.UnfitRedisError](err)
		unittest.Contains(t, what, unfit.Reason, "journal.accept_loss")
		unittest.Equal(t, what+": servers start", unfit.Tolerated, tolerated)
	}
	expectFailure("an empty one", false)

	j, err := redis.Open(ctx, redis.Options{URL: c.URL})
	if err != nil {
		t.Fatal(err)
	}
	_, campaignErr := j.Campaign(ctx, "http://old")
	_, appendErr := j.Append(ctx, [][]byte{[]byte("a record")})
	unittest.Contains(t, "beginning a journal", errors.Join(campaignErr, appendErr, j.Close()), "")
	expectFailure("one with a journal", true)

	c.AcceptLoss = true
	_, risks, err := redisCheck(c)(ctx)
	unittest.Contains(t, "the error with accept_loss", err, "")
	unittest.Contains(t, "its warnings", risks, "appendonly no")
}
