"""Who is in a team. Begin with states.py, and then member.py, which connects the other files.

its own state   replica.py               the member's copy of the team's state
                checkpoint_schedule.py   when it saves that
the others      peer_table.py            their addresses and connections; endpoint.py sends to them
                failure_detector.py      who lives
                discovery.py             whom to call
                alerts.py                warnings about them
joining         admission.py             founds or joins a team; precedence.py says which
                download.py              gets the carried state, and for a watcher the model
                gathering.py             waits for a number of peers
                refusals.py              keeps out other models and trainings
stages          other_stages.py          brings a result to a member that is behind
                reception.py             answers while an address has no member
keys            roles.py                 what a member accepts from each role
                watcher.py               a member that may only download
                access_log.py            records downloads, refusals and revocations
progress        progress_table.py        the steps of all; gossip.py spreads it
                progress_tracker.py      counts the member's own
                freshness_alert.py       warns if averages are too rare or too late to pay
                roster.py                tells a loop of the other peers
                same_batches.py          stops a peer that makes the same changes as another
                rate_alert.py            warns if its learning rate is far above the others'
leaving         final_agreement.py       all end with one model, and the values of proposals.py
                flush.py                 delivers the last steps after a signal or an exception
                replica_versions.py      asks whether others have them
`healmpi hub`   hub_bootstrap.py         learns what the team trains
                dedicated_hub.py         a member without a loop
                following.py             when it goes to another stage
                result_fetch.py          collects the results of earlier ones
                carried_refresh.py       fetches the state that is not averaged
"""
