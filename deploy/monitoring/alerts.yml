# Prometheus alerts for cosigner. See docs/alerts.md for how to install and respond to them.
#
# Give each cluster its own Prometheus job, with a name that starts with "cosigner".
# critical: page someone. warning: investigate during working hours.

groups:
  - name: cosigner
    interval: 15s
    rules:
      # Chains whose validator may miss blocks. A cosigner that is not ready may have missed a resume.
      - record: cosigner:chain_paused
        expr: |
          max by (job, chain_id) (cosigner_chain_state{state="paused"} and on (job, instance) cosigner_ready == 1)
            unless on (job, chain_id) cosigner_chain_state{state!~"paused|removed"}

      # A cosigner's own reasons to expect no signature. One that reports no outcome cannot watch the next signer. A
      # removal does not count while the chain has just vanished from another cosigner, because it may be an old one.
      - record: cosigner:key_inactive
        expr: |
          cosigner_chain_state{state=~"paused|staged"}
          or (
            cosigner_chain_state{state="removed"} unless on (job, chain_id) (
              max_over_time(cosigner_validators_connected[30m])
                and on (job, instance) cosigner_ready
                unless on (job, instance, chain_id) cosigner_chain_state
            )
          )
          or (cosigner_chain_state{state="handed_over"} and on (job, instance, chain_id) cosigner_vote_outcome)
          or (cosigner_chain_state{state!="active"} and on (job, instance, chain_id) cosigner_vote_outcome{outcome="voting"})

      # Chains that nobody expects the cosigners to sign. A chain that merely vanishes from the settings may be an
      # accident, so it becomes idle only after 30 minutes.
      - record: cosigner:chain_idle
        expr: |
          max by (job, chain_id) (cosigner:key_inactive and on (job, instance) cosigner_ready == 1)
            unless on (job, chain_id) (cosigner_chain_state unless on (job, instance, chain_id) cosigner:key_inactive)
          or
          max by (job, chain_id) (max_over_time(cosigner_validators_connected[1d]))
            unless on (job, chain_id) max_over_time(cosigner_validators_connected[30m])
            and on (job) cosigner_ready == 1

      # The outcome decides, whatever the state of the key. The second part covers a key that should be signing, and needs
      # no outcome. Its range keeps the last value when all cosigners are down.
      - alert: CosignerVotesStopped
        expr: |
          (
            max by (job, chain_id) (cosigner_vote_outcome{outcome=~"not_voting|unseen"})
            unless on (job, chain_id) cosigner_vote_outcome{outcome="voting"}
            unless on (job, chain_id) cosigner:chain_paused
          )
          or
          (
            time() - (
              max by (job, chain_id) (max_over_time(cosigner_last_signed_timestamp_seconds{kind="precommit"}[1d]))
              or
              max by (job, chain_id) (
                cosigner_validators_connected * 0 + on (job, instance) group_left cosigner_start_timestamp_seconds
              )
            ) > 60
            unless on (job, chain_id) cosigner:chain_idle
          )
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.chain_id }}: no vote of the validator has been seen for over a minute"
          command: sudo -u cosigner cosigner status --home /var/lib/cosigner
          runbook: docs/alerts.md#cosignervotesstopped
      - alert: CosignerVotesStopped
        expr: |
          max by (job, chain_id) (
            cosigner_chain_state{state="handed_over"} and on (job, instance, chain_id) cosigner_vote_outcome{outcome="unknown"}
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.chain_id }}: the key was handed over, and its validator cannot be watched"
          command: sudo -u cosigner cosigner status --home /var/lib/cosigner
          runbook: docs/alerts.md#cosignervotesstopped

      # `for` is longer than the range, so that a single gap, such as a node restart, does not fire.
      # With `rpc`, a vote can be both signed and missed, so the blocks alone decide. The second
      # comparison covers chains without `rpc`.
      - alert: CosignerVotesMissed
        expr: |
          (
            sum by (job, chain_id) (increase(cosigner_compared_blocks_total{precommit="absent"}[5m]))
              > sum by (job, chain_id) (increase(cosigner_compared_blocks_total{precommit=~"commit|nil"}[5m]))
            unless on (job, chain_id) cosigner:chain_paused
          )
          or
          (
            sum by (job, chain_id) (increase(cosigner_missed_precommits_total[5m]))
              > sum by (job, chain_id) (increase(cosigner_sign_requests_total{kind="precommit", result="signed"}[5m]))
            unless on (job, chain_id) cosigner:chain_idle
          )
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.chain_id }}: more than half of the votes are being missed"
          command: sudo -u cosigner cosigner status --home /var/lib/cosigner
          runbook: docs/alerts.md#cosignervotesmissed
      - alert: CosignerVotesMissed
        expr: |
          sum by (job, chain_id) (increase(cosigner_missed_precommits_total[15m]))
            > 0.05 * sum by (job, chain_id) (increase(cosigner_sign_requests_total{kind="precommit", result="signed"}[15m]))
          unless on (job, chain_id) cosigner:chain_idle
        for: 20m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.chain_id }}: more than 5% of the votes are being missed"
          command: sudo -u cosigner cosigner status --home /var/lib/cosigner
          runbook: docs/alerts.md#cosignervotesmissed

      # The chain's count stays high until the misses have left its window, so only a rising count pages. A paused chain
      # is not exempt, because its validator is jailed all the same.
      - alert: CosignerJailNear
        expr: |
          max by (job, chain_id) (cosigner_slashing_missed_blocks / cosigner_slashing_allowed_missed_blocks) >= 0.8
            and max by (job, chain_id) (delta(cosigner_slashing_missed_blocks[2m])) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.chain_id }}: {{ $value | humanizePercentage }} of the misses allowed before jail are used up, and the count is rising"
          command: sudo -u cosigner cosigner status --home /var/lib/cosigner
          runbook: docs/alerts.md#cosignerjailnear
      - alert: CosignerJailNear
        expr: max by (job, chain_id) (cosigner_finding{finding="jail_near"})
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.chain_id }}: at least half of the misses allowed before jail are used up"
          command: sudo -u cosigner cosigner status --home /var/lib/cosigner
          runbook: docs/alerts.md#cosignerjailnear

      - alert: CosignerForeignVote
        expr: max by (job, chain_id) (cosigner_foreign_vote_height) > 0
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.chain_id }}: the cosigners have no record of the vote at height {{ $value | printf "%.0f" }}. Find the other signer and stop it'
          command: sudo -u cosigner cosigner status --home /var/lib/cosigner
          runbook: docs/alerts.md#cosignerforeignvote

      - alert: CosignerChainCheckBlind
        expr: max by (job, finding, chain_id) (cosigner_finding{finding=~"chain_check_blind|vote_unexplained"})
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.chain_id }}: the chain check cannot rule out another signer ({{ $labels.finding }})"
          command: sudo -u cosigner cosigner status --home /var/lib/cosigner
          runbook: docs/alerts.md#cosignerchaincheckblind

      # The range bridges restarts, which would otherwise start the day again.
      - alert: CosignerPauseForgotten
        expr: max by (job, chain_id) (max_over_time(cosigner_chain_state{state="paused"}[10m]))
        for: 1d
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.chain_id }}: signing has been paused for a day"
          command: sudo -u cosigner cosigner status --home /var/lib/cosigner
          runbook: docs/alerts.md#cosignerpauseforgotten

      # Excludes the faults that slow disks, restarts and `state raise` can cause.
      - alert: CosignerMemberMisbehaves
        expr: |
          sum by (job, member, kind) (
            increase(cosigner_member_faults_total{kind!~"late|refusal|too_much|not_reading|height_jump"}[1h])
          ) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: cosigner {{ $labels.member }} is misbehaving: {{ $labels.kind }}"
          command: journalctl -u cosigner --since "-1 hour" --grep misbehaves
          runbook: docs/alerts.md#cosignermembermisbehaves

      - alert: CosignerDown
        expr: up{job=~"cosigner.*"} == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: the cosigner at {{ $labels.instance }} is not responding"
          command: systemctl status cosigner
          runbook: docs/alerts.md#cosignerdown

      - alert: CosignerNotReady
        expr: cosigner_ready_state{state!="ready"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: the cosigner at {{ $labels.instance }} is not ready: {{ $labels.state }}"
          command: sudo -u cosigner cosigner status --home /var/lib/cosigner
          runbook: docs/alerts.md#cosignernotready

      # Suppressed while a cosigner is down, because CosignerDown already covers that.
      - alert: CosignerLinkDown
        expr: cosigner_peer_up == 0 unless on (job) up == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} is not connected to cosigner {{ $labels.peer }}"
          command: sudo -u cosigner cosigner status --home /var/lib/cosigner
          runbook: docs/alerts.md#cosignerlinkdown

      - alert: CosignerValidatorAway
        expr: |
          max by (job, chain_id, addr) (cosigner_validator_connected) == 0
          unless on (job, chain_id) cosigner:chain_idle
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.chain_id }}: the node at {{ $labels.addr }} is not connected to any cosigner"
          command: sudo -u cosigner cosigner status --home /var/lib/cosigner
          runbook: docs/alerts.md#cosignervalidatoraway

      # A few denials are normal after a restart, or when several nodes use one key. A pause causes many.
      - alert: CosignerRequestsDenied
        expr: |
          sum by (job, chain_id, reason) (increase(cosigner_sign_denied_total{reason!="ceiling_reached"}[30m]))
            > on (job, chain_id) group_left
          0.05 * sum by (job, chain_id) (increase(cosigner_sign_requests_total[30m]))
          unless on (job, chain_id) cosigner:chain_idle
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.chain_id }}: more than 5% of the requests are being denied: {{ $labels.reason }}"
          command: sudo -u cosigner cosigner status --home /var/lib/cosigner
          runbook: docs/alerts.md#cosignerrequestsdenied

      - alert: CosignerVotesNil
        expr: |
          sum by (job, chain_id) (increase(cosigner_nil_votes_total{kind="prevote"}[30m]))
            > 0.2 * sum by (job, chain_id) (increase(cosigner_sign_requests_total{kind="prevote", result="signed"}[30m]))
          unless on (job, chain_id) cosigner:chain_idle
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.chain_id }}: more than 20% of the prevotes are nil"
          command: curl -sS http://127.0.0.1:26657/status
          runbook: docs/alerts.md#cosignervotesnil

      - alert: CosignerSigningSlow
        expr: |
          histogram_quantile(0.99, sum by (job, chain_id, le) (
            rate(cosigner_sign_duration_seconds_bucket{phase="total"}[10m])
          )) > 0.5
          unless on (job, chain_id) cosigner:chain_idle
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.chain_id }}: p99 signing latency is {{ $value | humanizeDuration }}"
          command: sudo -u cosigner cosigner status --home /var/lib/cosigner
          runbook: docs/alerts.md#cosignersigningslow

      - alert: CosignerDiskSlow
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (
            rate(cosigner_floor_persist_seconds_bucket[10m])
          )) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: p99 disk write latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          command: cat /proc/pressure/io
          runbook: docs/alerts.md#cosignerdiskslow

      # Any finding that the rules above do not cover.
      - alert: CosignerFinding
        expr: |
          max by (job, finding, chain_id, peer) (
            cosigner_finding{finding!~"votes_.*|jail_near|key_staged|member_away|members_apart|member_misbehaves|validator_away|foreign_vote|double_sign_evidence|chain_check_blind|vote_unexplained|vote_unconfirmed"}
              unless on (job, finding) label_replace(cosigner_ready_state, "finding", "$1", "state", "(.*)")
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.finding }} {{ $labels.chain_id }}{{ if $labels.peer }} on cosigner {{ $labels.peer }}{{ end }}"
          command: sudo -u cosigner cosigner status --home /var/lib/cosigner
          runbook: docs/alerts.md#cosignerfinding
