"""The messages on the links of the real-time control and billing services [deploy 9]."""

from veilgrid.deploy.log.messages import LogMessage
from veilgrid.deploy.service.billing.bill_messages import BillingMessage
from veilgrid.deploy.service.sums.messages import FlexibilityMessage, SumMessage

Message = BillingMessage | SumMessage | FlexibilityMessage | LogMessage
