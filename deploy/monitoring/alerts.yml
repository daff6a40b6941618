# Alerts for cosigners: docs/alerts.md says how to install them, and what to do about each.
#
# Each cluster is a Prometheus job of its own, whose name begins with "cosigner".
# critical: wake somebody. warning: look at it during the day.

groups:
  - name: cosigner
    rules:
      # The range keeps the last value when all cosigners are down.
      - alert: CosignerVotesStopped
        expr: |
          time() - (
            max by (job, chain_id) (max_over_time(cosigner_last_signed_timestamp_seconds{kind="precommit"}[1d]))
            or
            max by (job, chain_id) (
              cosigner_validators_connected * 0 + on (job, instance) group_left cosigner_start_timestamp_seconds
            )
          ) > 60
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.chain_id }}: no vote for {{ $value | humanizeDuration }}"
          command: sudo -u cosigner cosigner status --home /var/lib/cosigner
          runbook: docs/alerts.md#cosignervotesstopped

      # Longer than the range, so that one gap, such as a restart of the validator, is no alert.
      # With `rpc`, a vote can be both signed and missed, so the blocks alone decide. The second
      # comparison covers chains without `rpc`.
      - alert: CosignerVotesMissed
        expr: |
          sum by (job, chain_id) (increase(cosigner_compared_blocks_total{precommit="absent"}[5m]))
            > sum by (job, chain_id) (increase(cosigner_compared_blocks_total{precommit=~"commit|nil"}[5m]))
          or
          sum by (job, chain_id) (increase(cosigner_missed_precommits_total[5m]))
            > sum by (job, chain_id) (increase(cosigner_sign_requests_total{kind="precommit", result="signed"}[5m]))
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.chain_id }}: more than half of the votes are missed"
          command: sudo -u cosigner cosigner status --home /var/lib/cosigner
          runbook: docs/alerts.md#cosignervotesmissed
      - alert: CosignerVotesMissed
        expr: |
          sum by (job, chain_id) (increase(cosigner_missed_precommits_total[15m]))
            > 0.05 * sum by (job, chain_id) (increase(cosigner_sign_requests_total{kind="precommit", result="signed"}[15m]))
        for: 20m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.chain_id }}: more than 5 % of the votes are missed"
          command: sudo -u cosigner cosigner status --home /var/lib/cosigner
          runbook: docs/alerts.md#cosignervotesmissed

      - alert: CosignerForeignVote
        expr: max by (job, chain_id) (cosigner_foreign_vote_height) > 0
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.chain_id }}: the cosigners did not make the vote at height {{ $value | printf "%.0f" }}; find the other signer and stop it'
          command: sudo -u cosigner cosigner status --home /var/lib/cosigner
          runbook: docs/alerts.md#cosignerforeignvote

      # Left out is what slow disks, restarts and `state raise` cause.
      - alert: CosignerMemberMisbehaves
        expr: |
          sum by (job, member, kind) (
            increase(cosigner_member_faults_total{kind!~"late|refusal|too_much|not_reading|height_jump"}[1h])
          ) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }}: member {{ $labels.member }} misbehaves: {{ $labels.kind }}"
          command: journalctl -u cosigner --since "-1 hour" --grep misbehaves
          runbook: docs/alerts.md#cosignermembermisbehaves

      - alert: CosignerDown
        expr: up{job=~"cosigner.*"} == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: the cosigner at {{ $labels.instance }} does not answer"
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

      # While a cosigner is down, its links are, too: CosignerDown says so.
      - alert: CosignerLinkDown
        expr: cosigner_peer_up == 0 unless on (job) up == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} has no link to member {{ $labels.peer }}"
          command: sudo -u cosigner cosigner status --home /var/lib/cosigner
          runbook: docs/alerts.md#cosignerlinkdown

      - alert: CosignerValidatorAway
        expr: max by (job, chain_id, addr) (cosigner_validator_connected) == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.chain_id }}: the validator at {{ $labels.addr }} has no cosigner"
          command: sudo -u cosigner cosigner status --home /var/lib/cosigner
          runbook: docs/alerts.md#cosignervalidatoraway

      # A few denials are normal after a restart, and with several validators for one key.
      - alert: CosignerRequestsDenied
        expr: |
          sum by (job, chain_id, reason) (increase(cosigner_sign_denied_total[30m]))
            > on (job, chain_id) group_left
          0.05 * sum by (job, chain_id) (increase(cosigner_sign_requests_total[30m]))
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.chain_id }}: more than 5 % of the requests are denied: {{ $labels.reason }}"
          command: sudo -u cosigner cosigner status --home /var/lib/cosigner
          runbook: docs/alerts.md#cosignerrequestsdenied

      - alert: CosignerVotesNil
        expr: |
          sum by (job, chain_id) (increase(cosigner_nil_votes_total{kind="prevote"}[30m]))
            > 0.2 * sum by (job, chain_id) (increase(cosigner_sign_requests_total{kind="prevote", result="signed"}[30m]))
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.chain_id }}: more than 20 % of the prevotes are for no block"
          command: curl -sS http://127.0.0.1:26657/status
          runbook: docs/alerts.md#cosignervotesnil

      - alert: CosignerSigningSlow
        expr: |
          histogram_quantile(0.99, sum by (job, chain_id, le) (
            rate(cosigner_sign_duration_seconds_bucket{phase="total"}[10m])
          )) > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.chain_id }}: one vote in a hundred takes longer than {{ $value | humanizeDuration }}"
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
          summary: "{{ $labels.job }}: one write in a hundred takes the disk of {{ $labels.instance }} longer than {{ $value | humanizeDuration }}"
          command: cat /proc/pressure/io
          runbook: docs/alerts.md#cosignerdiskslow

      # Whatever the cosigners find, and no rule above says.
      - alert: CosignerFinding
        expr: |
          max by (job, finding, chain_id, peer) (
            cosigner_finding{finding!~"votes_.*|member_away|members_apart|member_misbehaves|validator_away|foreign_vote|double_sign_evidence"}
              unless on (job, finding) label_replace(cosigner_ready_state, "finding", "$1", "state", "(.*)")
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.finding }} {{ $labels.chain_id }}{{ if $labels.peer }} at member {{ $labels.peer }}{{ end }}"
          command: sudo -u cosigner cosigner status --home /var/lib/cosigner
          runbook: docs/alerts.md#cosignerfinding
