package commands

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/gpupool/gpupool/client"
	"github.com/gpupool/gpupool/client/apitype"
	"github.com/gpupool/gpupool/internal/slurm/console"
	"github.com/gpupool/gpupool/internal/slurm/hostlist"
)

const noReservations = "No reservations in the system"

// reservation is a booking in Slurm's terms.
type reservation struct {
	apitype.Booking
	hosts []string
}

func isActive(b apitype.Booking) bool { return !time.Now().Before(b.From) }

// name ends with the number that gpupool book shows.
func (r reservation) name() string { return fmt.Sprintf("%s_%d", r.Tenant, r.ID) }

func (r reservation) state() string {
	if isActive(r.Booking) {
		return "ACTIVE"
	}
	return "INACTIVE"
}

func (r reservation) start() string    { return timestamp(&r.From, "") }
func (r reservation) end() string      { return timestamp(&r.To, "") }
func (r reservation) duration() string { return longDuration(r.To.Sub(r.From)) }
func (r reservation) nodeList() string { return hostlist.Compress(r.hosts) }

func fetchReservations(ctx context.Context, api *client.Client) ([]reservation, error) {
	bookings, err := api.Bookings(ctx)
	if err != nil || len(bookings) == 0 {
		return nil, err
	}
	hosts, err := client.All(api.Hosts(ctx))
	all := make([]reservation, len(bookings))
	for i, b := range bookings {
		all[i].Booking = b
		for _, host := range hosts {
			if slices.ContainsFunc(host.GPUs, func(g int) bool { return slices.Contains(b.GPUs, g) }) {
				all[i].hosts = append(all[i].hosts, host.Name)
			}
		}
	}
	return all, err
}

// listReservations implements sinfo --reservation.
func (inv *invocation) listReservations(ctx context.Context, api *client.Client, header bool) error {
	all, err := fetchReservations(ctx, api)
	if err != nil {
		return err
	}
	if all == nil {
		fmt.Fprintln(inv.Out, noReservations)
		return nil
	}
	f, err := parseLetterFormat("%#n  %.8t  %.19s  %.19e  %.11d  %N", []field[reservation]{
		{letter: 'n', header: "RESV_NAME", value: reservation.name},
		{letter: 't', header: "STATE", value: reservation.state},
		{letter: 's', header: "START_TIME", value: reservation.start},
		{letter: 'e', header: "END_TIME", value: reservation.end},
		{letter: 'd', header: "DURATION", value: reservation.duration},
		{letter: 'N', header: "NODELIST", value: reservation.nodeList},
	})
	if err != nil {
		return err
	}
	return f.print(inv.Out, all, header)
}

func describeReservations(ctx context.Context, api *client.Client, name string) (entries [][]string, err error) {
	all, err := fetchReservations(ctx, api)
	for _, r := range all {
		if name != "" && name != r.name() {
			continue
		}
		flags := "MAGNETIC" // Its tenant's jobs use it without naming it.
		if r.All {
			flags = "MAINT,IGNORE_JOBS,PART_NODES"
		}
		entries = append(entries, []string{
			fmt.Sprintf("ReservationName=%s StartTime=%s EndTime=%s Duration=%s", r.name(), r.start(), r.end(), r.duration()),
			fmt.Sprintf("Nodes=%s NodeCnt=%d PartitionName=%s Flags=%s", r.nodeList(), len(r.hosts), r.Pool, flags),
			fmt.Sprintf("TRES=gres/gpu=%d", len(r.GPUs)),
			fmt.Sprintf("Users=%s State=%s", r.Tenant, r.state()),
		})
	}
	switch {
	case err != nil || entries != nil:
		return entries, err
	case name != "":
		return nil, console.Failf("Reservation %s not found: sinfo -T lists the reservations", name)
	}
	return [][]string{{noReservations}}, nil
}
