package admission

import (
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"idemproxy/internal/store/driver"
)

// The store stalls while a backlog drains, and then grants all claims together.
func TestClaimsThatStallAfterTheirTurnArePacedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, granted := newFixture(t), time.Now().Add(5*time.Second)
		var requests sync.WaitGroup
		for key := range 50 {
			a := f.begin(post(""))
			a.Arrive(driver.ID(strconv.Itoa(key)))
			requests.Go(func() {
				if rej := a.Await(Backlog, time.Hour); rej != nil {
					t.Error(rej)
				}
				time.Sleep(time.Until(granted))
				a.PaceLateClaim()
			})
			time.Sleep(20 * time.Millisecond)
		}
		requests.Wait()
		if took := time.Since(granted); took < 480*time.Millisecond || took > 490*time.Millisecond {
			t.Errorf("the claims were forwarded within %v, want half of the second in which they arrived", took)
		}
	})
}
