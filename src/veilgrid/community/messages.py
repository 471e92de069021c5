"""The messages on the links of the real-time control and billing services [planning 5]."""

from veilgrid.community.billing.bill_messages import BillingMessage
from veilgrid.community.log.messages import LogMessage
from veilgrid.community.sums.messages import FlexibilityMessage, SumMessage

Message = BillingMessage | SumMessage | FlexibilityMessage | LogMessage
