"""The `sealed` scheme: exchange ADMM whose network step, checks and settlement run under MPC.

Sites secret-share their data among computing parties, so nobody sees a site's costs, load or
schedule. A citation such as [sealed 4.3] refers to a section of ``docs/protocols/sealed.md``.
"""
