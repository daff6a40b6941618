# What `promtool test rules` checks: for each alert a fault that it is for, and what must not fire it.
# Every check looks at all alerts, so that none fires beside the one that is meant.

rule_files:
  - ../../deploy/monitoring/alerts.yml
evaluation_interval: 1m

tests:
  # Nothing is wrong: a chain with blocks of 6 s, three cosigners, one vote in a hundred missed.
  - interval: 1m
    input_series:
      - { series: 'up{job="cosigner", instance="a"}', values: "1x180" }
      - { series: 'cosigner_ready_state{job="cosigner", instance="a", state="ready"}', values: "1x180" }
      - { series: 'cosigner_ready_state{job="cosigner", instance="a", state="no_quorum"}', values: "0x180" }
      - { series: 'cosigner_peer_up{job="cosigner", instance="a", peer="2"}', values: "1x180" }
      - { series: 'cosigner_validator_connected{job="cosigner", instance="a", chain_id="hub", addr="v"}', values: "1x180" }
      # The other two wait in the validator's backlog.
      - { series: 'cosigner_validator_connected{job="cosigner", instance="b", chain_id="hub", addr="v"}', values: "0x180" }
      - { series: 'cosigner_last_signed_timestamp_seconds{job="cosigner", instance="a", chain_id="hub", kind="precommit"}', values: "0+60x180" }
      - { series: 'cosigner_sign_requests_total{job="cosigner", instance="a", chain_id="hub", kind="precommit", result="signed"}', values: "0+10x180" }
      - { series: 'cosigner_sign_requests_total{job="cosigner", instance="a", chain_id="hub", kind="prevote", result="signed"}', values: "0+10x180" }
      - { series: 'cosigner_missed_precommits_total{job="cosigner", instance="a", chain_id="hub"}', values: "0+0.1x180" }
      - { series: 'cosigner_nil_votes_total{job="cosigner", instance="a", chain_id="hub", kind="prevote"}', values: "0+0.5x180" }
      - { series: 'cosigner_sign_denied_total{job="cosigner", instance="a", chain_id="hub", reason="conflicting_data"}', values: "0+0.1x180" }
      - { series: 'cosigner_member_faults_total{job="cosigner", instance="a", member="2", kind="late"}', values: "0+1x180" }
      - { series: 'cosigner_member_faults_total{job="cosigner", instance="a", member="2", kind="wrong_share"}', values: "0x180" }
      - { series: 'cosigner_sign_duration_seconds_bucket{job="cosigner", instance="a", chain_id="hub", phase="total", le="0.05"}', values: "0+20x180" }
      - { series: 'cosigner_sign_duration_seconds_bucket{job="cosigner", instance="a", chain_id="hub", phase="total", le="+Inf"}', values: "0+20x180" }
      - { series: 'cosigner_floor_persist_seconds_bucket{job="cosigner", instance="a", chain_id="hub", le="0.01"}', values: "0+20x180" }
      - { series: 'cosigner_floor_persist_seconds_bucket{job="cosigner", instance="a", chain_id="hub", le="+Inf"}', values: "0+20x180" }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 20m, exp_samples: [] }
      - { expr: ALERTS, eval_time: 3h, exp_samples: [] }

  # All cosigners stop after 10 minutes, so that their series end. The other chain is at a halt for 2 minutes.
  - interval: 30s
    input_series:
      - { series: 'cosigner_last_signed_timestamp_seconds{job="cosigner", instance="a", chain_id="hub", kind="precommit"}', values: "0+30x20 stale" }
      - { series: 'cosigner_last_signed_timestamp_seconds{job="cosigner", instance="b", chain_id="hub", kind="precommit"}', values: "0x20 stale" }
      - { series: 'cosigner_last_signed_timestamp_seconds{job="cosigner", instance="a", chain_id="zone", kind="precommit"}', values: "0+30x20 600x4 750+30x2000" }
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 12m
        exp_samples: []
      - expr: ALERTS{alertstate="firing"}
        eval_time: 13m
        exp_samples:
          - { labels: 'ALERTS{alertname="CosignerVotesStopped", alertstate="firing", chain_id="hub", job="cosigner", severity="critical"}', value: 1 }
      - expr: ALERTS{alertstate="firing"}
        eval_time: 12h
        exp_samples:
          - { labels: 'ALERTS{alertname="CosignerVotesStopped", alertstate="firing", chain_id="hub", job="cosigner", severity="critical"}', value: 1 }
    alert_rule_test:
      - alertname: CosignerVotesStopped
        eval_time: 13m
        exp_alerts:
          - exp_labels: { chain_id: hub, job: cosigner, severity: critical }
            exp_annotations:
              summary: "hub: no vote for 3m 0s"
              command: sudo -u cosigner cosigner status --home /var/lib/cosigner
              runbook: docs/alerts.md#cosignervotesstopped

  # One vote in ten is missed on one chain, most on another, and a hundred at once on a third, whose validator was
  # restarted.
  - interval: 1m
    input_series:
      - { series: 'cosigner_missed_precommits_total{job="cosigner", instance="a", chain_id="some"}', values: "0+1x60" }
      - { series: 'cosigner_sign_requests_total{job="cosigner", instance="a", chain_id="some", kind="precommit", result="signed"}', values: "0+9x60" }
      - { series: 'cosigner_missed_precommits_total{job="cosigner", instance="a", chain_id="most"}', values: "0+6x60" }
      - { series: 'cosigner_sign_requests_total{job="cosigner", instance="a", chain_id="most", kind="precommit", result="signed"}', values: "0+4x60" }
      - { series: 'cosigner_missed_precommits_total{job="cosigner", instance="a", chain_id="once"}', values: "0x10 100x50" }
      - { series: 'cosigner_sign_requests_total{job="cosigner", instance="a", chain_id="once", kind="precommit", result="signed"}', values: "0+10x60" }
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 13m
        exp_samples:
          - { labels: 'ALERTS{alertname="CosignerVotesMissed", alertstate="firing", chain_id="most", job="cosigner", severity="critical"}', value: 1 }
      - expr: ALERTS{alertstate="firing"}
        eval_time: 28m
        exp_samples:
          - { labels: 'ALERTS{alertname="CosignerVotesMissed", alertstate="firing", chain_id="most", job="cosigner", severity="critical"}', value: 1 }
          - { labels: 'ALERTS{alertname="CosignerVotesMissed", alertstate="firing", chain_id="most", job="cosigner", severity="warning"}', value: 1 }
          - { labels: 'ALERTS{alertname="CosignerVotesMissed", alertstate="firing", chain_id="some", job="cosigner", severity="warning"}', value: 1 }

  # With rpc, every vote is signed. Nine in ten are absent from the blocks of one chain, and four in
  # ten from those of another.
  - interval: 1m
    input_series:
      - { series: 'cosigner_missed_precommits_total{job="cosigner", instance="a", chain_id="most"}', values: "0+9x60" }
      - { series: 'cosigner_sign_requests_total{job="cosigner", instance="a", chain_id="most", kind="precommit", result="signed"}', values: "0+10x60" }
      - { series: 'cosigner_compared_blocks_total{job="cosigner", instance="a", chain_id="most", precommit="absent"}', values: "0+9x60" }
      - { series: 'cosigner_compared_blocks_total{job="cosigner", instance="a", chain_id="most", precommit="commit"}', values: "0+1x60" }
      - { series: 'cosigner_missed_precommits_total{job="cosigner", instance="a", chain_id="some"}', values: "0+4x60" }
      - { series: 'cosigner_sign_requests_total{job="cosigner", instance="a", chain_id="some", kind="precommit", result="signed"}', values: "0+10x60" }
      - { series: 'cosigner_compared_blocks_total{job="cosigner", instance="a", chain_id="some", precommit="absent"}', values: "0+4x60" }
      - { series: 'cosigner_compared_blocks_total{job="cosigner", instance="a", chain_id="some", precommit="commit"}', values: "0+6x60" }
    promql_expr_test:
      - expr: ALERTS{alertstate="firing", severity="critical"}
        eval_time: 13m
        exp_samples:
          - { labels: 'ALERTS{alertname="CosignerVotesMissed", alertstate="firing", chain_id="most", job="cosigner", severity="critical"}', value: 1 }

  # A wrong share, once; it is forgotten after an hour. Slow disks and restarts cause the rest.
  - interval: 1m
    input_series:
      - { series: 'cosigner_member_faults_total{job="cosigner", instance="a", member="3", kind="wrong_share"}', values: "0x5 1x100" }
      - { series: 'cosigner_member_faults_total{job="cosigner", instance="a", member="2", kind="late"}', values: "0+5x100" }
      - { series: 'cosigner_member_faults_total{job="cosigner", instance="a", member="2", kind="refusal"}', values: "0+5x100" }
      - { series: 'cosigner_member_faults_total{job="cosigner", instance="a", member="2", kind="too_much"}', values: "0+5x100" }
      - { series: 'cosigner_member_faults_total{job="cosigner", instance="a", member="2", kind="not_reading"}', values: "0+5x100" }
      - { series: 'cosigner_member_faults_total{job="cosigner", instance="a", member="2", kind="height_jump"}', values: "0+5x100" }
    promql_expr_test:
      - expr: ALERTS
        eval_time: 7m
        exp_samples:
          - { labels: 'ALERTS{alertname="CosignerMemberMisbehaves", alertstate="firing", job="cosigner", kind="wrong_share", member="3", severity="critical"}', value: 1 }
      - { expr: ALERTS, eval_time: 70m, exp_samples: [] }

  # One cosigner is down, another restarts, and a program that is no cosigner is down.
  - interval: 1m
    input_series:
      - { series: 'up{job="cosigner-hub", instance="a"}', values: "0x20" }
      - { series: 'up{job="cosigner-hub", instance="b"}', values: "1 0x3 1x20" }
      - { series: 'up{job="node", instance="a"}', values: "0x20" }
      # Its links are down with it.
      - { series: 'cosigner_peer_up{job="cosigner-hub", instance="b", peer="1"}', values: "0x20" }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 4m, exp_samples: [] }
      - expr: ALERTS
        eval_time: 15m
        exp_samples:
          - { labels: 'ALERTS{alertname="CosignerDown", alertstate="firing", instance="a", job="cosigner-hub", severity="warning"}', value: 1 }

  # A cosigner that was rebooted waits for another one; one that has just started does not wait long.
  - interval: 1m
    input_series:
      - { series: 'cosigner_ready_state{job="cosigner", instance="a", state="state_fenced"}', values: "1x20" }
      - { series: 'cosigner_ready_state{job="cosigner", instance="b", state="state_fenced"}', values: "1x3 0x20" }
    promql_expr_test:
      - expr: ALERTS
        eval_time: 10m
        exp_samples:
          - { labels: 'ALERTS{alertname="CosignerNotReady", alertstate="firing", instance="a", job="cosigner", severity="warning", state="state_fenced"}', value: 1 }

  # After a power cut nothing was signed since, for longer than a day; another chain has never had a vote, a third one has votes.
  - interval: 1m
    input_series:
      - { series: 'cosigner_start_timestamp_seconds{job="cosigner", instance="a"}', values: "0x1700" }
      - { series: 'cosigner_validators_connected{job="cosigner", instance="a", chain_id="hub"}', values: "0x1700" }
      - { series: 'cosigner_validators_connected{job="cosigner", instance="a", chain_id="new"}', values: "1x1700" }
      - { series: 'cosigner_validators_connected{job="cosigner", instance="a", chain_id="zone"}', values: "1x1700" }
      - { series: 'cosigner_last_signed_timestamp_seconds{job="cosigner", instance="a", chain_id="hub", kind="precommit"}', values: "0x30 stale" }
      - { series: 'cosigner_last_signed_timestamp_seconds{job="cosigner", instance="a", chain_id="zone", kind="precommit"}', values: "0+60x1700" }
    promql_expr_test:
      - expr: ALERTS{alertstate="firing", severity="critical"}
        eval_time: 26h
        exp_samples:
          - { labels: 'ALERTS{alertname="CosignerVotesStopped", alertstate="firing", chain_id="hub", job="cosigner", severity="critical"}', value: 1 }
          - { labels: 'ALERTS{alertname="CosignerVotesStopped", alertstate="firing", chain_id="new", job="cosigner", severity="critical"}', value: 1 }

  # Two cosigners run and do not reach each other.
  - interval: 1m
    input_series:
      - { series: 'up{job="cosigner", instance="a"}', values: "1x20" }
      - { series: 'up{job="cosigner", instance="b"}', values: "1x20" }
      - { series: 'cosigner_peer_up{job="cosigner", instance="a", peer="2"}', values: "0x20" }
      - { series: 'cosigner_peer_up{job="cosigner", instance="a", peer="3"}', values: "0x5 1x20" }
      # Another cluster has its own troubles.
      - { series: 'up{job="cosigner-zone", instance="c"}', values: "0x4 1x20" }
    promql_expr_test:
      - expr: ALERTS
        eval_time: 15m
        exp_samples:
          - { labels: 'ALERTS{alertname="CosignerLinkDown", alertstate="firing", instance="a", job="cosigner", peer="2", severity="warning"}', value: 1 }

  # No cosigner has the connection of one of two validators.
  - interval: 1m
    input_series:
      - { series: 'cosigner_validator_connected{job="cosigner", instance="a", chain_id="hub", addr="v1"}', values: "1x20" }
      - { series: 'cosigner_validator_connected{job="cosigner", instance="b", chain_id="hub", addr="v1"}', values: "0x20" }
      - { series: 'cosigner_validator_connected{job="cosigner", instance="a", chain_id="hub", addr="v2"}', values: "0x20" }
      - { series: 'cosigner_validator_connected{job="cosigner", instance="b", chain_id="hub", addr="v2"}', values: "0x20" }
    promql_expr_test:
      - expr: ALERTS
        eval_time: 10m
        exp_samples:
          - { labels: 'ALERTS{addr="v2", alertname="CosignerValidatorAway", alertstate="firing", chain_id="hub", job="cosigner", severity="warning"}', value: 1 }

  # Every tenth request is denied on one chain; on another a few are, after a restart.
  - interval: 1m
    input_series:
      - { series: 'cosigner_sign_denied_total{job="cosigner", instance="a", chain_id="hub", reason="conflicting_data"}', values: "0+2x60" }
      - { series: 'cosigner_sign_denied_total{job="cosigner", instance="a", chain_id="hub", reason="height_jump"}', values: "0x60" }
      - { series: 'cosigner_sign_requests_total{job="cosigner", instance="a", chain_id="hub", kind="prevote", result="signed"}', values: "0+18x60" }
      - { series: 'cosigner_sign_requests_total{job="cosigner", instance="a", chain_id="hub", kind="prevote", result="denied"}', values: "0+2x60" }
      - { series: 'cosigner_sign_denied_total{job="cosigner", instance="a", chain_id="zone", reason="conflicting_data"}', values: "0x5 3x55" }
      - { series: 'cosigner_sign_requests_total{job="cosigner", instance="a", chain_id="zone", kind="prevote", result="signed"}', values: "0+20x60" }
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - { labels: 'ALERTS{alertname="CosignerRequestsDenied", alertstate="firing", chain_id="hub", job="cosigner", reason="conflicting_data", severity="warning"}', value: 1 }

  # Every third prevote is for no block.
  - interval: 1m
    input_series:
      - { series: 'cosigner_nil_votes_total{job="cosigner", instance="a", chain_id="hub", kind="prevote"}', values: "0+3x60" }
      - { series: 'cosigner_sign_requests_total{job="cosigner", instance="a", chain_id="hub", kind="prevote", result="signed"}', values: "0+9x60" }
    promql_expr_test:
      - expr: ALERTS
        eval_time: 15m
        exp_samples:
          - { labels: 'ALERTS{alertname="CosignerVotesNil", alertstate="firing", chain_id="hub", job="cosigner", severity="warning"}', value: 1 }

  # Every tenth vote takes a second, and every tenth write of one of two disks a quarter of one.
  - interval: 1m
    input_series:
      - { series: 'cosigner_sign_duration_seconds_bucket{job="cosigner", instance="a", chain_id="hub", phase="total", le="0.05"}', values: "0+18x60" }
      - { series: 'cosigner_sign_duration_seconds_bucket{job="cosigner", instance="a", chain_id="hub", phase="total", le="0.5"}', values: "0+18x60" }
      - { series: 'cosigner_sign_duration_seconds_bucket{job="cosigner", instance="a", chain_id="hub", phase="total", le="1.0"}', values: "0+20x60" }
      - { series: 'cosigner_sign_duration_seconds_bucket{job="cosigner", instance="a", chain_id="hub", phase="total", le="+Inf"}', values: "0+20x60" }
      - { series: 'cosigner_floor_persist_seconds_bucket{job="cosigner", instance="a", chain_id="hub", le="0.1"}', values: "0+18x60" }
      - { series: 'cosigner_floor_persist_seconds_bucket{job="cosigner", instance="a", chain_id="hub", le="0.25"}', values: "0+20x60" }
      - { series: 'cosigner_floor_persist_seconds_bucket{job="cosigner", instance="a", chain_id="hub", le="+Inf"}', values: "0+20x60" }
      - { series: 'cosigner_floor_persist_seconds_bucket{job="cosigner", instance="b", chain_id="hub", le="0.1"}', values: "0+20x60" }
      - { series: 'cosigner_floor_persist_seconds_bucket{job="cosigner", instance="b", chain_id="hub", le="+Inf"}', values: "0+20x60" }
    promql_expr_test:
      - expr: ALERTS
        eval_time: 15m
        exp_samples:
          - { labels: 'ALERTS{alertname="CosignerDiskSlow", alertstate="firing", instance="a", job="cosigner", severity="warning"}', value: 1 }
          - { labels: 'ALERTS{alertname="CosignerSigningSlow", alertstate="firing", chain_id="hub", job="cosigner", severity="warning"}', value: 1 }

  # Two cosigners find that the third has little room. What has a rule of its own is not said twice.
  - interval: 1m
    input_series:
      - { series: 'cosigner_finding{job="cosigner", instance="a", finding="disk_space", level="warning", peer="3"}', values: "1x9" }
      - { series: 'cosigner_finding{job="cosigner", instance="b", finding="disk_space", level="warning", peer="3"}', values: "1x9" }
      - { series: 'cosigner_finding{job="cosigner", instance="a", finding="votes_missed", level="warning", chain_id="hub"}', values: "1x9" }
      - { series: 'cosigner_finding{job="cosigner", instance="a", finding="no_key", level="warning", peer="2"}', values: "1x9" }
      - { series: 'cosigner_ready_state{job="cosigner", instance="a", state="no_key"}', values: "0x9" }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 4m, exp_samples: [] }
      - expr: ALERTS
        eval_time: 6m
        exp_samples:
          - { labels: 'ALERTS{alertname="CosignerFinding", alertstate="firing", finding="disk_space", job="cosigner", peer="3", severity="warning"}', value: 1 }
